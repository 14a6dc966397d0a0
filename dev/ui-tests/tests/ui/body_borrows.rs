use zklock::*;

// Errors in the body look the same as they do without the attribute.

#[zk_lock(path = "/a/{id}")]
async fn moved(id: String) -> Result<String, Error> {
    drop(id);
    Ok(id)
}

fn main() {}
