use zklock::{Error, sqlx::PgConnection, zk_lock};

#[zk_lock(path = "/a", once_per = "5m")]
async fn no_timeout() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", attempts = 3)]
async fn no_period() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", timeout = "4m", once_per = "0s")]
async fn zero() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", timeout = "4m", once_per = "367d")]
async fn too_long() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", timeout = "4m", once_per = "none")]
async fn unlimited() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", timeout = "4m", once_per = 300)]
async fn no_unit() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", timeout = "4m", once_per = "*/5 * * * *")]
async fn cron() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "5m", timeout = "4m", attempts = 0)]
async fn no_attempt() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "5m", timeout = "4m", attempts = 100)]
async fn too_many_attempts() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "5m", timeout = "4m", once(name = "once"))]
async fn once() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "5m", timeout = "4m", until_commit = _tx)]
async fn until_commit(_tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "5m", timeout = "4m", at_least = "30s")]
async fn at_least() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "5m", timeout = "4m", retry = 3)]
async fn retry() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "5m", timeout = "4m", read)]
async fn read() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "5m", timeout = "4m", ttl = "1m")]
async fn ttl() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "5m", timeout = "4m", fair = false)]
async fn unfair() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = ["/a", "/b"], once_per = "5m", timeout = "4m")]
async fn list() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "5m", timeout = "4m", blocking(reentrant))]
fn reentrant() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once_per = "5m", timeout = "4m")]
async fn without_a_result() {}

fn main() {}
