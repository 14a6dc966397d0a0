//! The compiler warns only if the name of `commit_if` shows that it commits an `Err`.
#![deny(deprecated)]
use zklock::{Error, sqlx::PgConnection, zk_lock};

#[zk_lock(path = "/a", once(name = "commits_errors"), transactional(commit_if = Result::is_err))]
async fn commits_errors(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

#[zk_lock(path = "/a", once(name = "commits_successes"), transactional(commit_if = Result::is_ok))]
async fn commits_successes(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

fn has_changed(result: &Result<bool, Error>) -> bool {
    matches!(result, Ok(true))
}

#[zk_lock(path = "/a", once(name = "commits_changes"), transactional(commit_if = has_changed))]
async fn commits_changes(#[tx] tx: &mut PgConnection) -> Result<bool, Error> {
    let _ = tx;
    Ok(true)
}

fn main() {}
