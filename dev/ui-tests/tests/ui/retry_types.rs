use zklock::{sqlx::PgConnection, *};

struct Order;

struct AppError;

impl From<Error> for AppError {
    fn from(_: Error) -> Self {
        Self
    }
}

#[zk_lock(path = "/a", retry = 3, transactional)]
async fn no_clone(order: Order, #[tx] _tx: &mut PgConnection) -> Result<Order, Error> {
    Ok(order)
}

impl Order {
    #[zk_lock(path = "/a", retry = 3, transactional)]
    async fn no_clone(self, #[tx] _tx: &mut PgConnection) -> Result<Self, Error> {
        Ok(self)
    }
}

#[zk_lock(path = "/a", retry = 3, transactional)]
async fn no_predicate(#[tx] _tx: &mut PgConnection) -> Result<(), AppError> {
    Ok(())
}

fn is_conflict(_: &Result<(), AppError>) -> bool {
    true
}

#[zk_lock(path = "/a", retry = 3, retry_if = is_conflict, transactional)]
async fn wrong_predicate(#[tx] _tx: &mut PgConnection) -> Result<(), AppError> {
    Ok(())
}

#[zk_lock(path = "/a", retry = retries, transactional)]
async fn wrong_number(retries: usize, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

fn main() {}
