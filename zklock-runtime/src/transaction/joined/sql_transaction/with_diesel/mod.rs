//! Implements `SqlTransaction` for diesel and diesel-async, which share their queries and their errors.

#[cfg(feature = "diesel-async-0_9")]
mod asynchronous;
#[cfg(feature = "diesel-2")]
mod blocking;

use diesel::{
    deserialize::{self, QueryableByName},
    pg::Pg,
    query_builder::{BoxedSqlQuery, SqlQuery},
    row::NamedRow,
    sql_types::Text,
};

use super::{Reply, SqlError};
use crate::error::diesel::sqlstate;

fn query(sql: &str, parameters: &[&str]) -> BoxedSqlQuery<'static, Pg, SqlQuery> {
    let query = diesel::sql_query(sql).into_boxed();
    parameters.iter().fold(query, |query, &value| query.bind::<Text, _>(value.to_owned()))
}

fn reply(rows: diesel::QueryResult<Vec<Value>>) -> Reply {
    let mut rows = rows.map_err(|error| SqlError::new(sqlstate(&error), error))?;
    Ok(rows.pop().map(|Value(value)| value))
}

struct Value(String);

impl QueryableByName<Pg> for Value {
    fn build<'a>(row: &impl NamedRow<'a, Pg>) -> deserialize::Result<Self> {
        NamedRow::get::<Text, _>(row, "value").map(Self)
    }
}
