use zklock::{Error, sqlx::PgConnection, zk_lock};

struct Order;

#[zk_lock(path = "/a", once(name = "f", same = "{order}"), transactional)]
async fn f(order: Order, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = (order, tx);
    Ok(())
}

fn main() {}
