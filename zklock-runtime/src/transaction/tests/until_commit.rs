//! Tests of the PostgreSQL function behind `until_commit`, and of a transaction that takes over a grant.

use std::time::Duration;

use sqlx::{PgConnection, Postgres};
use uuid::Uuid;

use super::{
    database::TestDatabase,
    lab::{GRACE, LONG, Lab, soon, until},
    lock_attempts::{ENTRIES, OURS, create_store, set_entry},
};
use crate::{
    Locks, SqlError, SqlTransaction,
    error::Error,
    kind::Kind,
    options::LockOptions,
    path::LockPath,
    store::Expected,
    token::{Ensemble, FencingToken},
    transaction::{
        fence::clean_up,
        fence_table_sql,
        until_commit::{
            Context, Survey,
            function::{Arguments, DEFINITION, FunctionReply, Target},
        },
    },
};

/// Returns the arguments for one attempt that does not wait. Without a `token`, the attempt takes the
/// lock directly.
fn arguments(path: &LockPath, ensemble: Ensemble, token: Option<FencingToken>) -> Arguments<'_> {
    Arguments {
        targets: vec![Target { path, fence_key: path.as_str().to_owned(), token, attempt: Uuid::new_v4() }],
        ensemble,
        session: Expected { session: OURS, ensemble, leaving: Vec::new() },
        held_words: String::new(),
        path_wait: Duration::ZERO,
        row_wait: LONG,
        options: LockOptions { kind: Kind::Fair, timeout: None, wait: None, function: "tests::body" },
        timeout_is_default: false,
        grace: GRACE,
    }
}

/// Creates the fence table and the function.
async fn create_function(lab: &Lab<Postgres>) {
    let mut connection = lab.beside.acquire().await.unwrap();
    for definition in [fence_table_sql::<Postgres>(), DEFINITION] {
        Postgres::run(&mut connection, definition).await.unwrap();
    }
}

/// Calls the function, and rolls back.
async fn call(lab: &Lab<Postgres>, context: &Context, arguments: Arguments<'_>) -> FunctionReply {
    let mut tx = lab.pool.begin().await.unwrap();
    let survey = Survey::read(&mut *tx, context, false).await.unwrap();
    let outcome = soon(arguments.call(&mut *tx, context, Some(&survey))).await.unwrap();
    tx.rollback().await.unwrap();
    outcome
}

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_a_direct_lock_ignores_only_the_entries_that_its_own_session_has_released() {
    let lab = Lab::<Postgres>::new().await;
    create_function(&lab).await;
    let ensemble = create_store(&lab).await;
    let path = LockPath::new("/a").unwrap();
    let session = |released: &[i64]| Expected { session: OURS, ensemble, leaving: released.to_vec() };

    // The function takes locks directly only after a call with a token has found the lock tables.
    let context = Context::default();
    let token = FencingToken::new(ensemble, 2, 0, 0);
    call(&lab, &context, Arguments { session: session(&[]), ..arguments(&path, ensemble, Some(token)) })
        .await;

    for (owner, released, is_free) in ENTRIES {
        set_entry(&lab, owner).await;
        let direct = Arguments { session: session(released), ..arguments(&path, ensemble, None) };
        let outcome = call(&lab, &context, direct).await;
        assert!(
            matches!(outcome, FunctionReply::Ready { .. } | FunctionReply::Busy(_)),
            "the attempt has failed"
        );
        assert_eq!(matches!(outcome, FunctionReply::Ready { .. }), is_free, "{owner}, {released:?}");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g02_the_token_of_another_grant_must_exceed_the_row_or_the_floor() {
    let lab = Lab::<Postgres>::new().await;
    let stored = lab.commit_under("/a").await;
    let token = |sequence| FencingToken::new(Ensemble::MEMORY, sequence, 0, 0);
    assert_eq!(stored.token, token(1).to_bytes());

    create_function(&lab).await;
    let path = LockPath::new("/a").unwrap();
    let context = Context::default();
    for is_swept in [false, true] {
        if is_swept {
            assert_eq!(soon(clean_up(&lab.pool, Ensemble::MEMORY, Duration::ZERO)).await.unwrap(), 1);
        }

        for sequence in [0, 1] {
            let stale = call(&lab, &context, arguments(&path, Ensemble::MEMORY, Some(token(sequence)))).await;
            assert!(
                matches!(stale, FunctionReply::Refused(Error::Fenced { .. })),
                "{sequence}, swept: {is_swept}"
            );
        }
        let newer = call(&lab, &context, arguments(&path, Ensemble::MEMORY, Some(token(2)))).await;
        assert!(matches!(newer, FunctionReply::Ready { .. }), "swept: {is_swept}");
    }
}

/// A transaction that awaits `delay` before the first statement that takes over a grant.
struct Delayed<'t, F> {
    tx: &'t mut PgConnection,
    delay: Option<F>,
}

impl<F: Future<Output = ()> + Send> SqlTransaction for Delayed<'_, F> {
    async fn query_text(&mut self, sql: &str, parameters: &[&str]) -> Result<Option<String>, SqlError> {
        // The function's third argument is the array of tokens.
        let has_token = sql.contains("zklock_until_commit_v2($1") && parameters[2] != "{}";
        if let Some(delay) = self.delay.take_if(|_| has_token) {
            delay.await;
        }
        self.tx.query_text(sql, parameters).await
    }
}

/// The transaction has the path's advisory lock afterwards, but that lock does not exclude an earlier guard.
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_a_grant_that_is_lost_during_its_takeover_cannot_be_reentered() {
    let lab = Lab::<Postgres>::new().await;
    let ours = soon(Locks::database(lab.beside.clone()).connect()).await.unwrap();
    let theirs = soon(Locks::database(lab.beside.clone()).connect()).await.unwrap();
    let lock = |locks: &Locks| locks.mutex("/a").timeout(None);

    let mut guard = None;
    let lose_grant = async {
        assert_eq!(ours.snapshot().held.len(), 1);
        let admin = theirs.admin();
        assert!(admin.break_lock(&admin.show("/a").await.unwrap().holders[0]).await.unwrap());
        guard = Some(lock(&theirs).wait(LONG).acquire().await.unwrap());
        until(|| async { ours.snapshot().held.is_empty() }).await;
    };

    let mut tx = lab.pool.begin().await.unwrap();
    let mut delayed = Delayed { tx: &mut tx, delay: Some(lose_grant) };
    let lost = soon(lock(&ours).wait(LONG).until_commit(&mut delayed)).await;
    drop(delayed);
    assert!(matches!(lost, Err(Error::Lost { .. })), "{lost:?}");

    // On a slow machine, the try may get no reply in time.
    let again = soon(lock(&ours).try_until_commit(&mut tx)).await;
    assert!(matches!(again, Ok(None) | Err(Error::Unavailable { .. })), "{again:?}");
    assert!(guard.is_some());
}
