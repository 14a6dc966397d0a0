use zklock::{sqlx::PgConnection, *};

struct Receipt;

#[zk_lock(path = "/a", once(name = "not_serde"), transactional)]
async fn not_serde(#[tx] tx: &mut PgConnection) -> Result<Receipt, Error> {
    let _ = tx;
    Ok(Receipt)
}

fn main() {}
