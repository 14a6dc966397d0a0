use zklock::*;

// The macro passes an incomplete body to the compiler unchanged.
#[zk_lock(path = "/a/{id}")]
async fn f(id: u64) -> Result<u64, Error> {
    let number = id.
    Ok(number)
}

fn main() {}
