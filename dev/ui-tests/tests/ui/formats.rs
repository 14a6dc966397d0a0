use zklock::*;

#[zk_lock(path = "/seats/%s")]
async fn f(seat: u64) -> Result<(), Error> {
    let _ = seat;
    Ok(())
}

fn main() {}
