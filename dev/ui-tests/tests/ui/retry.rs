use zklock::{sqlx::PgConnection, *};

#[zk_lock(path = "/a", retry = 3)]
async fn no_transaction() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", retry = 3, until_commit = _tx)]
async fn given(_tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", retry = 3, transactional(commit_if = Result::is_err))]
async fn commits_errors(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", retry_if = Error::is_retryable, transactional(retry = 3))]
async fn misplaced(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", retry, retry_if = |_| true, transactional)]
async fn no_number(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", retry = "3", maxAttempts = 3, retryFor = Error, transactional)]
async fn quoted(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", retry = -1, transactional)]
async fn negative(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

fn main() {}
