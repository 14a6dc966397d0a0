//! Interrupts each statement of a call in an open transaction, after which the owner of that transaction commits.

use zklock::{
    Error,
    sqlx::{self, Connection as _},
};
use zklock_fixtures::{
    Outcome, PATIENCE, Problem,
    shop::{Then, write_and},
    soon,
};
use zklock_testkit::Request;

use super::{
    Connection, Database, Shop,
    account::{FORMS, Form, call_in, open, open_with_locks_in_database},
    outer::{in_transaction, lock_fence_row},
};

/// How many statements of each message are interrupted in turn.
const STATEMENTS: usize = 3;

/// The result that a call would have without an interruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Course {
    Success,
    Decline,
    Repeat,
    BusyInStore,
    BusyAtRow,
}

/// The party that begins and commits the transaction.
#[derive(Clone, Copy, Debug)]
enum Owner {
    Zklock,
    Application,
}

impl Owner {
    /// Runs `body` in a transaction, which commits if `body` succeeds.
    async fn run(self, shop: &Shop, body: impl AsyncFnOnce(&mut Connection) -> Outcome) -> Outcome {
        match self {
            Self::Zklock => Box::pin(in_transaction(shop, body)).await,
            Self::Application => {
                let mut tx = shop.pool.begin().await?;
                body(&mut tx).await?;
                Ok(tx.commit().await?)
            }
        }
    }
}

/// How the transaction has ended.
enum Ending {
    Committed,
    RolledBack,
    /// The call has too few messages to reach the interruption.
    Uninterrupted,
}

#[tokio::test]
async fn g12_a_commit_is_true_after_a_call_that_succeeds() -> Outcome {
    interrupt_each_statement(&FORMS, Course::Success).await
}

#[tokio::test]
async fn g12_a_commit_is_true_after_a_body_that_fails() -> Outcome {
    interrupt_each_statement(&FORMS, Course::Decline).await
}

#[tokio::test]
async fn g12_a_commit_is_true_after_a_repeat() -> Outcome {
    interrupt_each_statement(&[Form::JoinedOnce, Form::UntilCommitOnce], Course::Repeat).await
}

#[tokio::test]
async fn g12_a_commit_is_true_after_a_busy_lock() -> Outcome {
    interrupt_each_statement(&FORMS, Course::BusyInStore).await
}

#[tokio::test]
async fn g12_a_commit_is_true_after_a_locked_row() -> Outcome {
    interrupt_each_statement(&FORMS, Course::BusyAtRow).await
}

async fn interrupt_each_statement(forms: &[Form], course: Course) -> Outcome {
    let is_postgres = <Database as sqlx::Database>::NAME == "PostgreSQL";
    // Only PostgreSQL allows `until_commit` with `once`, and a lock in the application's transaction.
    let forms = forms.iter().filter(|&&form| is_postgres || form != Form::UntilCommitOnce);
    let owner_with_locks_in_database = if is_postgres { Owner::Application } else { Owner::Zklock };

    let mut with_locks_in_memory = 0;
    let mut with_locks_in_database = 0;
    for &form in forms {
        with_locks_in_memory += count_commits(&open().await?, Owner::Zklock, form, course).await?;

        let shop = open_with_locks_in_database().await?;
        with_locks_in_database += count_commits(&shop, owner_with_locks_in_database, form, course).await?;
    }

    assert!(
        with_locks_in_memory > 0 && with_locks_in_database > 0,
        "no transaction has committed after an interruption"
    );
    Ok(())
}

/// Makes one request for each position of an interruption, and returns how many of them have committed.
async fn count_commits(shop: &Shop, owner: Owner, form: Form, course: Course) -> Outcome<usize> {
    owner.run(shop, async |tx| Ok(call_in(shop, form, tx, 0, Then::Return).await?)).await?;

    let _writer = match course {
        Course::BusyAtRow => Some(lock_fence_row(&shop.direct, "/account").await?),
        _ => None,
    };
    let _guard = match course {
        Course::BusyInStore => Some(shop.locks.mutex("/account").timeout(None).acquire().await?),
        _ => None,
    };

    let mut commits = 0;
    let mut position = STATEMENTS;
    loop {
        // The call does not wait, so the previous request must have released the lock.
        assert!(shop.locks.flush(PATIENCE).await);
        match soon("a request", Box::pin(check_request(shop, owner, form, course, position))).await? {
            Ending::Committed => commits += 1,
            Ending::RolledBack => {}
            Ending::Uninterrupted => break,
        }
        position += 1;
    }

    // A joined call without a key may send nothing before it has its lock.
    let may_be_silent = form == Form::Joined && course == Course::BusyInStore;
    assert!(position > STATEMENTS || may_be_silent, "{form:?} has sent no message");
    Ok(commits)
}

/// Makes one request with an interruption at `position`.
async fn check_request(
    shop: &Shop,
    owner: Owner,
    form: Form,
    course: Course,
    position: usize,
) -> Outcome<Ending> {
    let id = i64::try_from(position)?;
    let key = if course == Course::Repeat { 0 } else { id };
    let then = if course == Course::Decline { Then::Fail } else { Then::Return };

    let mut called = None;
    let body = async |tx: &mut Connection| {
        // This leaves a savepoint behind that has the same name as that of a joined call.
        tx.begin().await?.rollback().await?;
        write_and(tx, -id, Then::Return).await?;

        let rule =
            shop.proxy().interrupt(Request::Any, (position / STATEMENTS) as u64, position % STATEMENTS);
        let result = call_in(shop, form, tx, key, then).await;
        let (result, _) = called.insert((result, rule.has_fired()));
        shop.proxy().heal()?;
        if may_go_on(result) { Ok(()) } else { Err("the inner call has failed".into()) }
    };
    let committed = owner.run(shop, body).await;
    // The pool's only connection returns after the transaction has ended.
    drop(shop.pool.acquire().await?);

    let (result, is_interrupted) = called.ok_or_else(|| format!("no call was made: {committed:?}"))?;
    let context = format!("{owner:?}, {form:?} at position {position}: {result:?}, then {committed:?}");
    if let Err(Problem::Lock(error)) = &result {
        let text = error.to_string();
        assert!(!text.contains("Make sure that the body") && !text.contains("the body ignored"), "{context}");
    }

    let is_committed = committed.is_ok();
    let has_written = is_committed && result.is_ok() && course == Course::Success;
    assert_eq!(shop.is_written(-id).await?, is_committed, "the outer row; {context}");
    assert_eq!(shop.is_written(id).await?, has_written, "the body's row; {context}");
    if is_interrupted {
        return Ok(if is_committed { Ending::Committed } else { Ending::RolledBack });
    }

    let is_expected = match course {
        Course::Success | Course::Repeat => result.is_ok(),
        Course::Decline => matches!(result, Err(Problem::Own(_))),
        Course::BusyInStore | Course::BusyAtRow => matches!(result, Err(Problem::Lock(Error::Busy { .. }))),
    };
    assert!(is_expected && is_committed, "without an interruption: {context}");
    Ok(Ending::Uninterrupted)
}

/// Returns whether `result` allows the caller to commit its other writes.
fn may_go_on(result: &Result<(), Problem>) -> bool {
    matches!(
        result,
        Ok(())
            | Err(Problem::Own(_)
                | Problem::Database(_)
                | Problem::Lock(Error::Busy { .. } | Error::NotCommitted { rolled_back: true, .. }))
    )
}
