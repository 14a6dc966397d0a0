use zklock::{Error, sqlx::PgConnection, zk_lock};

#[zk_lock(path = "/a", read, transactional)]
async fn fenced_reader(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", permits = 0)]
async fn no_permits() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", permits = "3")]
async fn permits_as_text() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", write, fair = false)]
async fn unfair_writer() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", read = false)]
async fn read_with_a_value() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", ttl = "10ms")]
async fn short_ttl() -> Result<(), Error> {
    Ok(())
}

fn main() {}
