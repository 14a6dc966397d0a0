//! The SeaORM types that `transactional(pool = ..)` accepts.

use std::{future::ready, sync::Arc};

use sea_orm::DatabaseConnection;

use super::{SeaOrmDatabase, SeaOrmTx, sea_orm_pool};
use crate::{
    error::Error,
    transaction::{Origin, Source, failed},
};

macro_rules! pool {
    ($($source:ty),*) => {$(
        #[diagnostic::do_not_recommend]
        impl<'a, DB: SeaOrmDatabase> Source<'a, DB> for $source {
            fn origin(self) -> Origin<'a, DB> {
                match sea_orm_pool(&self) {
                    Ok(pool) => Origin::Pool(pool),
                    Err(error) => Origin::Pending(Box::pin(ready(Err(error)))),
                }
            }

            fn own_pool(&self, _: Option<sqlx::Pool<DB>>) -> Option<sqlx::Pool<DB>> {
                sea_orm_pool(self).ok()
            }
        }
    )*};
}

pool!(&DatabaseConnection, &&DatabaseConnection, &Arc<DatabaseConnection>);

#[diagnostic::do_not_recommend]
impl<'a, DB: SeaOrmDatabase> Source<'a, DB> for &'a mut SeaOrmTx<'_, DB> {
    fn origin(self) -> Origin<'a, DB> {
        let hold = self.hold.clone();
        Origin::Pending(Box::pin(async move {
            // If the error wraps none of zklock's own, the transaction is in a state that no retry of
            // this call can change.
            self.connection().await.map_err(|error| match Error::from_db_err(&error) {
                Some(error) => error.clone(),
                None => failed(&hold, sqlx::Error::InvalidArgument(error.to_string())),
            })
        }))
    }

    fn outer(&mut self) -> Option<Origin<'_, DB>> {
        Some((&mut **self).origin())
    }
}
