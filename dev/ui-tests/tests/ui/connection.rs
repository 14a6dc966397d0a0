use zklock::*;

#[path = "../../../../tests/attribute/recorder.rs"]
mod recorder;

#[zk_lock(path = "/a", transactional, crate = crate::recorder)]
async fn f(#[tx] tx: &mut String) -> Result<u32, Error> {
    let _ = tx;
    Ok(1)
}

fn main() {}
