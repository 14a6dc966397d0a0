//! Makes the compiler refuse a `pool` option that names anything but a pool. The macro sees only the name.

use std::sync::Arc;

/// Returns the pool in the variable or field that `pool` names.
pub fn as_pool<P: IsPool + ?Sized>(named: &P) -> &P::Pool {
    named.pool()
}

/// The types that the option `pool` accepts. Unlike a `Source`, none of them is a transaction.
#[diagnostic::on_unimplemented(
    message = "`pool` must name a pool, but this is a `{Self}`",
    label = "not a pool",
    note = "to join a transaction, or to let the caller choose, remove `pool` and its parameter, and write \
            `#[tx(join)]` instead of `#[tx]`. The caller then passes a transaction or a pool in that position",
    note = "`pool` accepts a `Pool` of sqlx 0.9 or, with the feature `sea-orm`, a `DatabaseConnection`, also behind \
            `&` or `Arc`. Dereference any other wrapper, as in `pool = *POOL`"
)]
pub trait IsPool {
    /// The pool without the references around it.
    type Pool;

    /// Returns the pool.
    fn pool(&self) -> &Self::Pool;
}

#[diagnostic::do_not_recommend]
impl<DB: sqlx::Database> IsPool for sqlx::Pool<DB> {
    type Pool = Self;

    fn pool(&self) -> &Self {
        self
    }
}

#[cfg(feature = "sea-orm")]
#[diagnostic::do_not_recommend]
impl IsPool for sea_orm::DatabaseConnection {
    type Pool = Self;

    fn pool(&self) -> &Self {
        self
    }
}

#[diagnostic::do_not_recommend]
impl<P: IsPool> IsPool for &P {
    type Pool = P::Pool;

    fn pool(&self) -> &P::Pool {
        P::pool(self)
    }
}

#[diagnostic::do_not_recommend]
impl<P: IsPool> IsPool for Arc<P> {
    type Pool = P::Pool;

    fn pool(&self) -> &P::Pool {
        P::pool(self)
    }
}
