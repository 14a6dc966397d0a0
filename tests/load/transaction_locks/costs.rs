//! Pins what an uncontended call sends to the database, so that its cost cannot grow unnoticed.

use std::sync::{Arc, Mutex, PoisonError};

use sqlx::pool::PoolOptions;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use zklock::{Locks, zk_lock};
use zklock_fixtures::{Outcome, Problem, chroot, patient, until};

use super::{COSTS, Database, ROUND_TRIPS_BESIDE_ZOOKEEPER, create, payer::Connection};

#[zk_lock(path = "/accounts/1", locks = locks, transactional)]
async fn pay(locks: &Locks, #[tx] _tx: &mut Connection) -> Result<(), Problem> {
    Ok(())
}

#[zk_lock(path = ["/accounts/1", "/accounts/2"], locks = locks, transactional)]
async fn transfer(locks: &Locks, #[tx] _tx: &mut Connection) -> Result<(), Problem> {
    Ok(())
}

#[zk_lock(path = "/accounts/1", once(name = "pay_once", key = "{key}"), locks = locks, transactional)]
async fn pay_once(locks: &Locks, key: u32, #[tx] _tx: &mut Connection) -> Result<u32, Problem> {
    Ok(key)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_uncontended_call_has_a_fixed_number_of_round_trips_and_statements() -> Outcome {
    assert_eq!(measure(None).await?, COSTS);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_with_its_lock_on_zookeeper_has_a_fixed_number_of_round_trips() -> Outcome {
    let zookeeper = chroot().await?;
    let [payment, _, with_key] = measure(Some(&zookeeper.url())).await?;
    assert_eq!([payment.0, with_key.0], ROUND_TRIPS_BESIDE_ZOOKEEPER);
    Ok(())
}

/// Returns the round trips and statements of the three functions, with their locks in `store` or else in their database.
/// The counts include the two pings with which sqlx's pool tests a connection.
async fn measure(store: Option<&str>) -> Outcome<[(usize, usize); 3]> {
    let (url, _server) = create().await?;
    let (tapped, sent) = tap(&url).await?;
    // MySQL offers TLS by default, which would hide the statements.
    let tapped = tapped + if url.starts_with("mysql") { "?ssl-mode=disabled" } else { "" };
    let pool = PoolOptions::<Database>::new().max_connections(1).connect(&tapped).await?;
    let locks = patient(store.unwrap_or(&url))
        .default_timeout(std::time::Duration::from_mins(1))
        .pool(pool.clone())
        .await?;
    let mut costs = [(usize::MAX, usize::MAX); 3];
    // The first calls also create tables and rows, so the cheapest call of each kind counts.
    for key in 0..30 {
        until("an idle connection", async || pool.num_idle() == 1).await?;
        *sent.lock().unwrap_or_else(PoisonError::into_inner) = (0, 0);
        match key % 3 {
            0 => pay(&locks).await?,
            1 => transfer(&locks).await?,
            _ => pay_once(&locks, key).await.map(drop)?,
        }
        until("an idle connection", async || pool.num_idle() == 1).await?;
        let cheapest = &mut costs[key as usize % 3];
        *cheapest = (*cheapest).min(*sent.lock().unwrap_or_else(PoisonError::into_inner));
    }
    Ok(costs)
}

pub(super) type Sent = Arc<Mutex<(usize, usize)>>;

/// Returns a URL that leads to `url`, and the round trips and statements that have been sent to it.
pub(super) async fn tap(url: &str) -> Outcome<(String, Sent)> {
    let server = url.split(['@', '/']).nth(3).ok_or("the URL has a user and a server")?.to_owned();
    let (listener, sent) = (TcpListener::bind("127.0.0.1:0").await?, Sent::default());
    let (tapped, counts) = (url.replace(&server, &listener.local_addr()?.to_string()), sent.clone());
    tokio::spawn(async move {
        while let (Ok((client, _)), Ok(server)) = (listener.accept().await, TcpStream::connect(&server).await)
        {
            tokio::spawn(forward(client, server, counts.clone()));
        }
    });
    Ok((tapped, sent))
}

async fn forward(mut client: TcpStream, mut server: TcpStream, sent: Sent) -> std::io::Result<()> {
    let (mut request, mut reply, mut is_answered) = (vec![0; 65536], vec![0; 65536], true);
    client.set_nodelay(true)?;
    loop {
        tokio::select! {
            length = client.read(&mut request) => {
                let request @ [_, ..] = &request[..length?] else { return Ok(()) };
                let messages = usize::from(std::mem::take(&mut is_answered));
                {
                    let mut sent = sent.lock().unwrap_or_else(PoisonError::into_inner);
                    *sent = (sent.0 + messages, sent.1 + messages + request.windows(2).filter(|pair| pair == b"; ").count());
                }
                server.write_all(request).await?;
            }
            length = server.read(&mut reply) => {
                let reply @ [_, ..] = &reply[..length?] else { return Ok(()) };
                is_answered = true;
                client.write_all(reply).await?;
            }
        }
    }
}
