use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::conversation::{Conversation, Step};
use super::faults::Way;
use super::link::Link;

/// Forwards one connection until it ends. Dropping the future closes both sides.
pub(crate) async fn forward(
    link: &Link,
    client: TcpStream,
    conversation: &Mutex<Conversation>,
) -> Result<(), Broken> {
    // A black hole also blocks the TCP handshake, so do not connect to the server until it ends.
    link.faults
        .subscribe()
        .wait_for(|faults| !faults.black_holes(Way::ToServer))
        .await
        .map_err(|_| Broken)?;
    let server = connect(link).await.map_err(|_| Broken)?;
    for side in [&client, &server] {
        // Nagle's algorithm would add a delay that the test did not ask for.
        side.set_nodelay(true).map_err(|_| Broken)?;
    }
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    tokio::try_join!(
        one_way(link, Way::ToServer, conversation, from_client, to_server),
        one_way(link, Way::ToClient, conversation, from_server, to_client),
    )
    .map(drop)
}

/// Connects to the target. Between ensemble members, it retries for up to two seconds.
///
/// A newly elected leader may not be listening yet. Without a proxy, the follower would be refused
/// and would retry. Here the proxy has already accepted the follower's connection, and closing it
/// would make the follower start a new election.
async fn connect(link: &Link) -> io::Result<TcpStream> {
    const TIME_LIMIT: Duration = Duration::from_secs(2);
    const PAUSE: Duration = Duration::from_millis(10);

    let start = Instant::now();
    loop {
        let target = link.target.borrow().clone();
        match TcpStream::connect(target).await {
            Err(_) if link.is_between_servers() && start.elapsed() < TIME_LIMIT => sleep(PAUSE).await,
            connected => return connected,
        }
    }
}

/// Says that a connection has failed or was cut before both sides had closed it.
pub(crate) struct Broken;

/// A step and the time at which it is due.
type Queued = (Instant, Step);

async fn one_way(
    link: &Link,
    way: Way,
    conversation: &Mutex<Conversation>,
    from: OwnedReadHalf,
    to: OwnedWriteHalf,
) -> Result<(), Broken> {
    // This limit stands in for a network's buffers. When the queue is full, the sender has to wait.
    const CAPACITY: usize = 1_000;

    let (sender, receiver) = mpsc::channel(CAPACITY);
    tokio::try_join!(read(link, way, conversation, from, sender), write(link, way, receiver, to)).map(drop)
}

/// Reads from one side and queues the resulting steps. Reading continues while earlier bytes are
/// held or delayed, so a delay does not limit throughput.
async fn read(
    link: &Link,
    way: Way,
    conversation: &Mutex<Conversation>,
    mut from: OwnedReadHalf,
    queue: mpsc::Sender<Queued>,
) -> Result<(), Broken> {
    let mut buffer = vec![0; 16 * 1024];
    loop {
        // Treat a reset like a normal close. The other side then first receives the bytes that are
        // still delayed or blocked, and only afterwards sees the connection end.
        let length = from.read(&mut buffer).await.unwrap_or(0);
        if length == 0 {
            return Ok(());
        }
        let bytes = &buffer[..length];
        let steps = {
            let mut conversation = conversation.lock().unwrap_or_else(PoisonError::into_inner);
            match way {
                Way::ToServer => conversation.on_client_bytes(bytes, &link.rules),
                Way::ToClient => conversation.on_server_bytes(bytes),
            }
        };
        let due = Instant::now() + link.faults.borrow().delay(way);
        for step in merge(steps) {
            queue.send((due, step)).await.map_err(|_| Broken)?;
        }
    }
}

/// Joins adjacent messages, because a write for each packet of a reply would cost more than the query.
fn merge(steps: Vec<Step>) -> Vec<Step> {
    let mut merged = Vec::new();
    for step in steps {
        match (merged.last_mut(), step) {
            (Some(Step::Forward(earlier)), Step::Forward(bytes)) => earlier.extend(bytes),
            (_, step) => merged.push(step),
        }
    }
    merged
}

async fn write(
    link: &Link,
    way: Way,
    mut queue: mpsc::Receiver<Queued>,
    mut to: OwnedWriteHalf,
) -> Result<(), Broken> {
    let mut faults = link.faults.subscribe();
    loop {
        let next = queue.recv().await;
        if let Some((due, _)) = &next {
            sleep_until(*due).await;
        }
        // `wait_for` fails only if the sender is dropped, and `link` owns the sender.
        faults.wait_for(|faults| !faults.black_holes(way)).await.map_err(|_| Broken)?;
        match next {
            Some((_, Step::Forward(bytes))) => {
                deliver(link, way, &bytes, &mut to).await.map_err(|_| Broken)?;
            }
            Some((_, Step::Hold(rule))) => {
                rule.fire();
                rule.released().await;
            }
            Some((_, Step::Cut(rule))) => {
                // The rule fires first, because a test may check it as soon as its client sees the cut.
                rule.fire();
                return Err(Broken);
            }
            // The reading side has reached the end of its stream, so pass the close on.
            None => return to.shutdown().await.map_err(|_| Broken),
        }
    }
}

/// Writes `bytes`, in several pieces if the link splits them.
async fn deliver(link: &Link, way: Way, mut bytes: &[u8], to: &mut OwnedWriteHalf) -> io::Result<()> {
    let mut faults = link.faults.subscribe();
    loop {
        let Some(split) = faults.borrow().split(way).filter(|split| split.size < bytes.len()) else { break };
        let (piece, rest) = bytes.split_at(split.size);
        to.write_all(piece).await?;
        bytes = rest;

        let _ = timeout(split.pause, faults.wait_for(|faults| faults.split(way) != Some(split))).await;
    }
    to.write_all(bytes).await
}
