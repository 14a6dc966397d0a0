use zklock::*;

#[zk_lock(path = "/a", timeout = limit)]
async fn f() -> Result<(), Error> {
    Ok(())
}

fn main() {}
