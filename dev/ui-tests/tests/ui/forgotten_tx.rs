use zklock::{
    Error,
    sqlx::{PgConnection, PgPool},
    zk_lock,
};

#[zk_lock(path = "/orders/{id}", transactional)]
async fn pay(id: i64, tx: &mut PgConnection) -> Result<(), Error> {
    let _ = (id, tx);
    Ok(())
}

#[zk_lock(path = "/accounts/{id}", transactional(pool = pool))]
async fn credit(pool: &PgPool, id: i64, inner: &mut PgConnection) -> Result<(), Error> {
    let _ = (pool, inner);
    pay(id).await
}

#[zk_lock(path = "/accounts/{id}", transactional(pool = pool))]
async fn nowhere(pool: &PgPool, id: i64) -> Result<(), Error> {
    let _ = (pool, id);
    Ok(())
}

fn main() {}
