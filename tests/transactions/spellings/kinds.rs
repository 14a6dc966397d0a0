//! The enclosing and the inner calls of the service, with every kind of lock.

/// The lock of a call. `service` has the functions for `Mutex`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Mutex,
    /// A mutex with `transactional(unfenced)`. An inner call without `transactional` ignores that option.
    Unfenced,
    Write,
    Read,
    /// The only permit of a semaphore.
    Permit,
}

pub(crate) const KINDS: [Kind; 5] = [Kind::Mutex, Kind::Unfenced, Kind::Write, Kind::Read, Kind::Permit];

/// Defines an enclosing, a joined and a kept call with the given arguments for the lock and for `transactional`.
macro_rules! calls {
    ($enclosing:ident, $joined:ident, $kept:ident, ($($lock:tt)*), ($($transaction:tt)*)) => {
        impl Instance {
            #[zk_lock(
                path = "/carts/{request.key}", $($lock)*, locks = self.locks,
                transactional(isolation = "read committed", $($transaction)*)
            )]
            async fn $enclosing(&self, spelling: Spelling, request: &Request, #[tx] tx: &mut Connection) -> Result<i64> {
                self.body(spelling, request, tx).await
            }

            #[zk_lock(
                path = "/orders/{order}", $($lock)*, locks = self.locks,
                transactional($($transaction)*)
            )]
            async fn $joined(
                &self,
                request: &Request,
                order: i64,
                #[tx(join)] tx: &mut Connection,
            ) -> Result<i64> {
                add(request, order, tx).await
            }

            #[zk_lock(path = "/orders/{order}", $($lock)*, locks = self.locks, until_commit = tx)]
            async fn $kept(&self, request: &Request, order: i64, tx: &mut Connection) -> Result<i64> {
                add(request, order, tx).await
            }
        }
    };
}

/// Adds the calls of all kinds to the `Instance` of one database driver.
macro_rules! kinds {
    () => {
        calls!(enclosing_unfenced, joined_unfenced, kept_unfenced, (fair), (unfenced));
        calls!(enclosing_writer, joined_writer, kept_writer, (write), ());
        calls!(enclosing_reader, joined_reader, kept_reader, (read), (unfenced));
        calls!(enclosing_permit, joined_permit, kept_permit, (permits = 1), (unfenced));

        impl Instance {
            fn outer<'a>(
                &'a self,
                spelling: Spelling,
                request: &'a Request,
            ) -> LocalBoxFuture<'a, Result<i64>> {
                match request.outer {
                    Kind::Mutex => Box::pin(self.enclosing(spelling, request)),
                    Kind::Unfenced => Box::pin(self.enclosing_unfenced(spelling, request)),
                    Kind::Write => Box::pin(self.enclosing_writer(spelling, request)),
                    Kind::Read => Box::pin(self.enclosing_reader(spelling, request)),
                    Kind::Permit => Box::pin(self.enclosing_permit(spelling, request)),
                }
            }

            fn inner<'a>(
                &'a self,
                spelling: Spelling,
                request: &'a Request,
                order: i64,
                tx: &'a mut Connection,
            ) -> LocalBoxFuture<'a, Result<i64>> {
                match (request.inner, spelling) {
                    (Kind::Mutex, Spelling::Kept) => Box::pin(self.kept(request, order, tx)),
                    (Kind::Unfenced, Spelling::Kept) => Box::pin(self.kept_unfenced(request, order, tx)),
                    (Kind::Write, Spelling::Kept) => Box::pin(self.kept_writer(request, order, tx)),
                    (Kind::Read, Spelling::Kept) => Box::pin(self.kept_reader(request, order, tx)),
                    (Kind::Permit, Spelling::Kept) => Box::pin(self.kept_permit(request, order, tx)),
                    (Kind::Mutex, _) => Box::pin(self.joined(request, order, tx)),
                    (Kind::Unfenced, _) => Box::pin(self.joined_unfenced(request, order, tx)),
                    (Kind::Write, _) => Box::pin(self.joined_writer(request, order, tx)),
                    (Kind::Read, _) => Box::pin(self.joined_reader(request, order, tx)),
                    (Kind::Permit, _) => Box::pin(self.joined_permit(request, order, tx)),
                }
            }
        }
    };
}
