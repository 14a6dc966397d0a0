//! The error of a call whose transaction PostgreSQL has ended.

use anyhow::Result;
use diesel::prelude::*;
use zklock::{blocking::wait, zk_lock};
use zklock_fixtures::Outcome;

use super::{DieselBank, Pooled, kind, set_balance, with_bank};
use crate::on_threads;

#[test]
fn g06_a_failed_rollback_does_not_hide_an_overrun() -> Outcome {
    #[deny(clippy::shadow_reuse)]
    #[zk_lock(path = "/accounts/1", locks = bank.locks[0], until_commit = conn, timeout = "2s", blocking)]
    fn hang_until_paid(bank: &DieselBank, conn: &mut Pooled) -> Result<()> {
        set_balance(conn, 1, 0)?;
        on_threads(1, |_| bank.pay(1, 1, "second").unwrap());
        Ok(())
    }

    with_bank(|bank| {
        bank.pay(0, 1, "first")?;
        assert_eq!(kind(bank.db.get()?.transaction(|conn| hang_until_paid(bank, conn))), "overrun");
        assert_eq!(bank.pay(0, 1, "third")?, 97);
        Ok(())
    })
}

#[test]
#[allow(
    elided_lifetimes_in_paths,
    mismatched_lifetime_syntaxes,
    reason = "the macro cannot see this lifetime"
)]
fn a_body_can_keep_its_connection() -> Outcome {
    struct Account<'a> {
        conn: &'a mut PgConnection,
    }
    #[zk_lock(path = "/a", until_commit = conn, timeout = "1m", blocking)]
    fn hidden(conn: &mut PgConnection) -> Result<Account> {
        Ok(Account { conn })
    }
    #[zk_lock(path = "/a", until_commit = account.conn, timeout = "1m", blocking)]
    fn field(account: &mut Account<'_>) -> Result<()> {
        set_balance(account.conn, 1, 50)
    }
    #[zk_lock(path = "/a", until_commit = conn, timeout = "1m", blocking)]
    fn returned(conn: &mut PgConnection) -> Result<&mut PgConnection> {
        Ok(conn)
    }
    #[zk_lock(path = "/a", until_commit = conn, timeout = "1m", blocking)]
    fn opaque(conn: &mut PgConnection) -> Result<impl Send> {
        Ok(conn)
    }
    #[zk_lock(path = "/a", until_commit = conn, timeout = "1m", blocking)]
    fn stored<'a>(conn: &'a mut PgConnection, all: &mut Vec<&'a mut PgConnection>) -> Result<()> {
        all.push(conn);
        Ok(())
    }
    trait Repository {
        type Row<'a>
        where
            Self: 'a;
        fn read(&self, conn: &mut PgConnection) -> Result<Self::Row<'_>>;
    }
    impl<T> Repository for Option<T> {
        type Row<'a>
            = Option<&'a T>
        where
            T: 'a;
        #[zk_lock(path = "/a", until_commit = conn, timeout = "1m", blocking)]
        fn read(&self, conn: &mut PgConnection) -> Result<Self::Row<'_>> {
            Ok(self.as_ref())
        }
    }

    with_bank(|bank| {
        let calls = |conn: &mut Pooled| {
            assert_eq!(Some(1).read(conn)?, Some(&1));
            field(&mut hidden(conn)?)?;
            opaque(returned(conn)?)?;
            stored(conn, &mut Vec::new())
        };
        wait(bank.locks[0].scope(async { bank.db.get()?.transaction(calls) }))
    })
}
