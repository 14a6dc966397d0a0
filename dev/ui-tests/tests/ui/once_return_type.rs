use zklock::{sqlx::PgConnection, *};

struct Receipt;

#[zk_lock(path = "/a", once, transactional)]
async fn not_serde(#[tx] tx: &mut PgConnection) -> Result<Receipt, Error> {
    let _ = tx;
    Ok(Receipt)
}

fn main() {}
