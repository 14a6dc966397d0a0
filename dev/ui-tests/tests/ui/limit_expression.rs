use std::time::Duration;
use zklock::*;

#[zk_lock(path = "/a", timeout = seconds)]
async fn number(seconds: u64) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", wait = limits.wait)]
async fn text(limits: Limits) -> Result<(), Error> {
    Ok(())
}

struct Limits {
    wait: &'static str,
}

#[zk_lock(path = "/a", timeout = Duration::from_secs(5), wait = None)]
async fn right() -> Result<(), Error> {
    Ok(())
}

fn main() {}
