//! Tests of a body that sends COMMIT itself. The results are `()`, because such a record needs no stored value.

use zklock::{
    Locks, SqlTransaction,
    sqlx::{self, Connection as _},
    zk_lock,
};
use zklock_fixtures::{
    Outcome, Problem,
    shop::{Sql, run},
};

use super::{Connection, Database, Shop, outer::in_transaction, payments::open};

#[derive(Clone, Copy, Debug)]
enum Form {
    Own,
    Inner,
    /// The call joins a transaction of the application, which must be on PostgreSQL.
    Joined,
    /// The same with `until_commit`.
    UntilCommit,
}

#[derive(Clone, Copy, Debug)]
enum Body {
    Behaves,
    Commits,
    CommitsAndFails,
}

impl Body {
    async fn run(self, tx: &mut impl Sql) -> Result<(), Problem> {
        if !matches!(self, Self::Behaves) {
            run(tx, "COMMIT").await?;
        }
        if matches!(self, Self::CommitsAndFails) { Err(Problem::Own("declined")) } else { Ok(()) }
    }
}

#[zk_lock(
    path = "/scripts",
    once(name = "run_script", key = "{key}", skip(body)),
    locks = shop.locks,
    transactional
)]
async fn run_script(
    shop: &Shop,
    key: &str,
    body: Body,
    #[tx(join)] tx: &mut Connection,
) -> Result<(), Problem> {
    body.run(tx).await
}

#[zk_lock(
    path = "/scripts",
    once(name = "run_script_until_commit", key = "{key}", skip(body)),
    locks = shop.locks,
    until_commit = tx
)]
async fn run_script_until_commit(
    shop: &Shop,
    key: &str,
    body: Body,
    tx: &mut (impl SqlTransaction + Sql),
) -> Result<(), Problem> {
    body.run(tx).await
}

async fn run_script_as(shop: &Shop, form: Form, key: &str, body: Body) -> Result<(), Problem> {
    match form {
        Form::Own => return Box::pin(run_script(shop, key, body, &shop.pool)).await,
        Form::Inner => {
            return in_transaction(&shop.locks, async |tx| run_script(shop, key, body, tx).await).await;
        }
        Form::Joined | Form::UntilCommit => {}
    }

    // The connection cannot return to the pool, because sqlx may have lost count of its savepoints.
    let mut connection = shop.pool.acquire().await?;
    connection.close_on_drop();
    let mut outer = connection.begin().await?;
    if matches!(form, Form::Joined) {
        Box::pin(run_script(shop, key, body, &mut *outer)).await?;
    } else {
        Box::pin(run_script_until_commit(shop, key, body, &mut *outer)).await?;
    }
    Ok(outer.commit().await?)
}

#[tokio::test]
async fn g14_a_record_that_a_body_has_committed_is_not_replayed() -> Outcome {
    let mut shop = open().await?;
    let mut forms = vec![Form::Own, Form::Inner];
    if <Database as sqlx::Database>::NAME == "PostgreSQL" {
        shop.locks = Locks::database(shop.pool.clone()).default_timeout(None).default_wait(None).await?;
        forms.extend([Form::Joined, Form::UntilCommit]);
    }

    for form in forms {
        // The repeat would fail if it ran its body.
        let key = format!("{form:?}");
        run_script_as(&shop, form, &key, Body::Behaves).await?;
        run_script_as(&shop, form, &key, Body::CommitsAndFails).await?;

        for body in [Body::Commits, Body::CommitsAndFails] {
            let key = format!("{form:?} {body:?}");
            for call in ["first call", "repeat"] {
                assert!(
                    run_script_as(&shop, form, &key, body).await.is_err(),
                    "the {call} of {key} has succeeded"
                );
            }
        }
    }
    Ok(())
}
