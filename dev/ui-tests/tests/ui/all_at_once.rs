use zklock::*;

struct PgConnection;

// The macro reports every error in the attribute, and causes no errors in the body or the callers.
#[zk_lock(pth = "orders/{id}", timout = 5, fair = maybe, transactional(unfecned))]
async fn f(id: u64, #[tx] tx: &mut PgConnection, #[guard] guard: &Guard) -> Result<u64, Error> {
    let _: (&mut PgConnection, &Guard) = (tx, guard);
    Ok(id)
}

async fn caller() -> Result<u64, Error> {
    f(1).await
}

fn main() {}
