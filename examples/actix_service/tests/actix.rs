//! Runs the program on PostgreSQL, and stops it with signals.
#![cfg(unix)]

use std::process::Stdio;

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    process::{Child, Command},
    sync::watch,
    task::JoinSet,
};
use zklock::sqlx::{self, PgPool, PgTransaction};
use zklock_fixtures::{Outcome, soon, until};
use zklock_testkit::{Postgres, Signal, send_signal};

const RECEIPT: &str = "sent the receipt for payment ";

#[tokio::test]
async fn a_graceful_stop_under_load_loses_no_payment_and_no_receipt() -> Outcome {
    let service = Service::start().await?;
    let mut clients = JoinSet::new();
    for client in 0..12 {
        let address = service.address.clone();
        clients.spawn(async move {
            let mut responses = Vec::new();
            while let Ok(response) =
                pay(&address, client % 6, &format!("{client}-{}", responses.len()), 1).await
            {
                responses.push(response);
            }
            responses
        });
    }
    until("100 receipts", async || service.log.borrow().matches(RECEIPT).count() >= 100).await?;
    service.signal(Signal::Terminate)?;
    let responses = soon("the clients", clients.join_all()).await.concat();
    let payments = service.check_receipts_at_exit().await?;
    assert!(responses.len() >= 100);
    for (status, body) in responses {
        assert!(status == 200 && payments.contains(&body.parse()?), "{status} {body}");
    }
    Ok(())
}

#[tokio::test]
async fn sigterm_answers_running_requests_and_their_receipts_outlive_the_workers() -> Outcome {
    let service = Service::start().await?;
    let receipts = service.block("LOCK TABLE customers").await?;
    let (payments, clients) = service.start_blocked_payments(8).await?;
    service.signal(Signal::Terminate)?;
    until("the listener to close", async || TcpStream::connect(&service.address).await.is_err()).await?;
    payments.rollback().await?;
    for response in soon("the responses", clients.join_all()).await {
        assert_eq!(response?.0, 200);
    }
    service.workers_stopped().await?;
    receipts.rollback().await?;
    assert_eq!(service.check_receipts_at_exit().await?.len(), 8);
    Ok(())
}

#[tokio::test]
async fn sigint_drops_the_handlers_but_their_calls_finish() -> Outcome {
    let service = Service::start().await?;
    let (payments, clients) = service.start_blocked_payments(8).await?;
    service.signal(Signal::Interrupt)?;
    assert!(soon("the disconnects", clients.join_all()).await.iter().all(Result::is_err));
    service.workers_stopped().await?;
    payments.rollback().await?;
    assert_eq!(service.check_receipts_at_exit().await?.len(), 8);
    Ok(())
}

#[tokio::test]
async fn a_client_that_has_disconnected_can_repeat_its_request_but_not_change_it() -> Outcome {
    let service = Service::start().await?;
    let (payments, mut clients) = service.start_blocked_payments(1).await?;
    clients.shutdown().await;
    payments.rollback().await?;
    assert_eq!(pay(&service.address, 0, "key", 1).await?, (200, "1".to_owned()));
    assert_eq!(pay(&service.address, 0, "key", 2).await?, (422, "key reused".to_owned()));
    service.signal(Signal::Terminate)?;
    assert_eq!(service.check_receipts_at_exit().await?, [1]);
    Ok(())
}

struct Service {
    process: Child,
    address: String,
    log: watch::Receiver<String>,
    pool: PgPool,
}

impl Service {
    async fn start() -> Outcome<Self> {
        let url = Postgres::shared().await?.create_database("actix").await?;
        let mut process = Command::new(env!("CARGO_BIN_EXE_actix_service"))
            .envs([("DATABASE_URL", &*url), ("ADDRESS", "127.0.0.1:0"), ("NO_COLOR", "1")])
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut lines = BufReader::new(process.stdout.take().ok_or("no output")?).lines();
        let (writer, mut log) = watch::channel(String::new());
        tokio::spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                println!("{line}");
                writer.send_modify(|log| log.extend([&*line, "\n"]));
            }
        });
        let start = soon("the address", log.wait_for(|log| log.contains("serving http://"))).await?.clone();
        let address = values(&start, "serving http://").collect();
        Ok(Self { process, address, log, pool: PgPool::connect(&url).await? })
    }

    /// Starts payments that wait in their bodies until the returned transaction ends.
    async fn start_blocked_payments(
        &self,
        count: i64,
    ) -> Outcome<(PgTransaction<'static>, JoinSet<Outcome<Response>>)> {
        let (blocker, mut clients) = (self.block("LOCK TABLE payments").await?, JoinSet::new());
        let query = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
                     AND wait_event_type = 'Lock' AND query LIKE 'INSERT INTO payments%'";
        for account in 0..count {
            let address = self.address.clone();
            clients.spawn(async move { pay(&address, account, "key", 1).await });
        }
        let are_blocked = async || sqlx::query_scalar(query).fetch_one(&self.pool).await.ok() == Some(count);
        until("the payments to block", are_blocked).await?;
        Ok((blocker, clients))
    }

    async fn block(&self, statement: &'static str) -> Outcome<PgTransaction<'static>> {
        let mut blocker = self.pool.begin().await?;
        sqlx::raw_sql(statement).execute(&mut *blocker).await?;
        Ok(blocker)
    }

    fn signal(&self, signal: Signal) -> Outcome {
        Ok(send_signal(self.process.id().ok_or("the service has exited")?, signal)?)
    }

    async fn workers_stopped(&self) -> Outcome {
        until("the workers to stop", async || self.log.borrow().contains("the server has stopped")).await
    }

    /// Checks that the program exits cleanly with one receipt for each payment, and returns the payments.
    async fn check_receipts_at_exit(mut self) -> Outcome<Vec<i64>> {
        let status = soon("the exit", self.process.wait()).await?;
        until("the end of the log", async || self.log.has_changed().is_err()).await?;
        let payments: Vec<i64> =
            sqlx::query_scalar("SELECT id FROM payments ORDER BY id").fetch_all(&self.pool).await?;
        let mut receipts =
            values(&self.log.borrow(), RECEIPT).map(str::parse).collect::<Result<Vec<i64>, _>>()?;
        receipts.sort_unstable();
        assert_eq!(receipts, payments);
        assert!(status.success(), "{status}");
        Ok(payments)
    }
}

/// Returns the rest of each line that contains `label`.
fn values<'a>(log: &'a str, label: &'a str) -> impl Iterator<Item = &'a str> {
    log.lines().filter_map(move |line| Some(line.split_once(label)?.1))
}

/// The status and the body.
type Response = (u16, String);

/// Like a real client, this repeats the request if one of the service's short waits has run out, which
/// can happen on a busy machine.
async fn pay(address: &str, account: i64, key: &str, cents: u32) -> Outcome<Response> {
    loop {
        let (status, body) = send(address, account, key, cents).await?;
        if !["busy", "database"].contains(&&*body) {
            return Ok((status, body));
        }
    }
}

async fn send(address: &str, account: i64, key: &str, cents: u32) -> Outcome<Response> {
    let request = format!(
        "PUT /accounts/{account}/payments/{key} HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{cents}",
        cents.to_string().len()
    );
    let (mut stream, mut response) = (TcpStream::connect(address).await?, String::new());
    stream.write_all(request.as_bytes()).await?;
    soon("a response", stream.read_to_string(&mut response)).await?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("no response")?;
    Ok((head.split(' ').nth(1).ok_or("no status")?.parse()?, body.to_owned()))
}
