use zklock::{Error, sqlx::PgConnection, zk_lock};

#[zk_lock(path = "/orders/{id}", transactional)]
async fn pay(id: i64, tx: &mut PgConnection) -> Result<(), Error> {
    let _ = (id, tx);
    Ok(())
}

#[zk_lock(path = "/accounts/{id}", transactional(pool = outer))]
async fn credit(outer: &mut PgConnection, id: i64, inner: &mut PgConnection) -> Result<(), Error> {
    let _ = (outer, inner);
    pay(id).await
}

#[zk_lock(path = "/accounts/{id}", transactional(pool = outer))]
async fn nowhere(outer: &mut PgConnection, id: i64) -> Result<(), Error> {
    let _ = (outer, id);
    Ok(())
}

fn main() {}
