use zklock::*;

#[zk_lock(path = ["/accounts/{id}" for id])]
async fn without_items(id: u64) -> Result<(), Error> {
    let _ = id;
    Ok(())
}

#[zk_lock(path = ["/accounts/{from}" for to in payees])]
async fn constant(from: u64, payees: &[u64]) -> Result<(), Error> {
    let _ = (from, payees);
    Ok(())
}

#[zk_lock(path = "/accounts/{id}" for id in ids)]
async fn without_brackets(ids: &[u64]) -> Result<(), Error> {
    let _ = ids;
    Ok(())
}

fn main() {}
