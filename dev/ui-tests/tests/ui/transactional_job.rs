use zklock::{Due, Error, sqlx::PgConnection, zk_lock};

#[zk_lock(path = "/a")]
async fn no_job(#[due] _due: Due) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "1d", timeout = "4m")]
async fn twice(#[due] _first: Due, #[due] _second: Due) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "1d", timeout = "4m", transactional)]
async fn joined(#[tx(join)] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "1d", timeout = "4m", transactional(commit_if = Result::is_ok))]
async fn commit_if(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "1d", timeout = "4m", retry = 3, transactional)]
async fn retry(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "1d", timeout = "4m", once(name = "a", keep = "1h"), transactional)]
async fn keep(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a/{tenant}", once_per = "1d", timeout = "4m", once(name = "b"), transactional)]
async fn one_name_for_tenants(tenant: u32, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    let _ = tenant;
    Ok(())
}

#[zk_lock(path = "/a", once_per = "1d", timeout = "4m", transactional)]
async fn with_a_value(#[tx] _tx: &mut PgConnection) -> Result<u32, Error> {
    Ok(1)
}

#[zk_lock(path = "/a", once_per = "1d", timeout = "4m")]
async fn other_type(#[due] _due: std::time::SystemTime) -> Result<(), Error> {
    Ok(())
}

fn main() {}
