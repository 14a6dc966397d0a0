use zklock::*;

#[zk_lock(path = [])]
async fn empty() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = ["/accounts/{from}", "/accounts/{from}"])]
async fn twice(from: u64, to: u64) -> Result<(), Error> {
    let _ = (from, to);
    Ok(())
}

#[zk_lock(path = ["/accounts/{from}", "/accounts/{too}"])]
async fn misspelled(from: u64, to: u64) -> Result<(), Error> {
    let _ = (from, to);
    Ok(())
}

#[zk_lock(path = ["/a", 5])]
async fn number() -> Result<(), Error> {
    Ok(())
}

fn main() {}
