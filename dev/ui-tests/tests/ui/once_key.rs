use zklock::{sqlx::PgConnection, *};

struct Key;

#[zk_lock(path = "/a", once(name = "not_shown", key = "{key}"), transactional)]
async fn not_shown(key: Key, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = (key, tx);
    Ok(())
}

fn main() {}
