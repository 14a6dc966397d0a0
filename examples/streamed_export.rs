//! A download that keeps its permit until its last row has been read, so that at most three exports run at a time.
//!
//! The attribute does not fit here. It would release the permit when the handler returns its `Body`, which is before
//! the first row is read. The handler therefore takes a `Guard`, and gives it to the task that produces the rows.
//!
//! ```sh
//! DATABASE_URL=postgres://localhost/shop cargo run --example streamed_export --features axum,postgres
//! curl --limit-rate 1M localhost:8080/export | tail -n 1
//! ```

use std::time::Duration;

use axum::{Router, body::Body, extract::State, routing::get};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::mpsc;
use zklock::{
    Error, Locks,
    sqlx::{self, PgPool},
};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let pool = PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    let table = "CREATE TABLE IF NOT EXISTS sales AS \
                 SELECT id, 100::bigint AS cents FROM generate_series(1::bigint, 1000000) AS id";
    sqlx::raw_sql(table).execute(&pool).await?;
    let locks = Locks::database(pool.clone()).await?;

    let service = Router::new().route("/export", get(export)).with_state((locks, pool));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
    Ok(axum::serve(listener, service).await?)
}

pub(crate) async fn export(State((locks, pool)): State<(Locks, PgPool)>) -> Result<Body, Error> {
    // The wait comes before the response, so that `Busy` can still become a status.
    let guard = locks.semaphore("/exports", 3).timeout(Duration::from_mins(10)).acquire().await?;

    // The server stops polling a body whose client does not read. A task is still polled, so `run` can stop the
    // query at the `timeout`. The permit is released when the task ends.
    let (sender, mut lines) = mpsc::channel(64);
    let producer = tokio::spawn(async move { guard.run(send_lines(&pool, sender)).await? });

    // The status 200 has been sent by the time that the producer fails. An error in the body aborts the response, so
    // the client cannot take a part of the export for the whole.
    let outcome = async move {
        producer.await?.inspect_err(|error| tracing::warn!("the export has failed: {error:#}"))?;
        anyhow::Ok(String::new())
    };
    let lines = stream::poll_fn(move |context| lines.poll_recv(context));
    Ok(Body::from_stream(lines.map(Ok).chain(stream::once(outcome))))
}

/// Sends one line for each row. Fails if the client has gone, because the server then drops the receiver.
async fn send_lines(pool: &PgPool, sender: mpsc::Sender<String>) -> anyhow::Result<()> {
    let mut connection = pool.acquire().await?;
    // Before the pool could reuse the connection of an interrupted export, it would have to read all remaining rows.
    connection.close_on_drop();

    let query = sqlx::query_as::<_, (i64, i64)>("SELECT id, cents FROM sales ORDER BY id");
    let mut rows = query.fetch(&mut *connection);
    while let Some((id, cents)) = rows.try_next().await? {
        sender.send(format!("{id},{cents}\n")).await?;
    }
    Ok(())
}
