use std::{
    future::pending,
    thread,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use tokio::runtime::{Builder, Handle};
use zookeeper_client::{Acls, Client, CreateMode, MultiWriteResult};

use super::{locker::Locker, zookeeper};

/// A node name in zklock's format. Unlike in zklock, all nodes use the same UUID.
const NAME: &str = "_c_00000000-0000-4000-8000-000000000000-lock-";
/// Node data of the same length as the data that zklock writes.
const DATA: &[u8] = br#"{"identity":"host:12345","function":"mutex","limit":5000}"#;

/// A baseline that sends the same requests as zklock's fair lock, without any error handling or
/// bookkeeping. The difference between zklock and this baseline is zklock's own overhead.
///
/// One request creates the queue node and reads the queue's length. If the node is not first, the
/// baseline watches the two nodes ahead of it; the second watch shows whether the lock is free once
/// the predecessor has gone. As in zklock, a dedicated thread sends the requests, and the requests
/// of many tasks are batched.
#[derive(Clone)]
pub(super) struct Bare {
    client: Client,
    thread: Handle,
}

impl Bare {
    pub(super) async fn connect(address: &str) -> anyhow::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let thread = runtime.handle().clone();
        // This thread runs until the process exits.
        thread::spawn(move || runtime.block_on(pending::<()>()));
        let address = address.to_owned();
        let client = thread.spawn(async move { zookeeper::connect(&address).await }).await??;
        Ok(Self { client, thread })
    }
}

impl Locker for Bare {
    type Held = String;

    const MAKES_PATHS: bool = false;

    async fn prepare(&self, path: &str) -> anyhow::Result<()> {
        zookeeper::make(&self.client, path).await
    }

    async fn acquire(&self, path: &str) -> anyhow::Result<String> {
        let (client, directory) = (self.client.clone(), path.to_owned());
        self.thread.spawn(async move { queue(&client, &directory).await }).await?
    }

    async fn release(&self, node: String) -> anyhow::Result<()> {
        let client = self.client.clone();
        Ok(self.thread.spawn(async move { client.delete(&node, None).await }).await??)
    }

    async fn cycle_together(&self, paths: &[String], end: Instant) -> anyhow::Result<Option<Vec<Duration>>> {
        let (client, directories) = (self.client.clone(), paths.to_owned());
        let cycles = self.thread.spawn(async move { cycle_together(&client, &directories, end).await });
        cycles.await?.map(Some)
    }
}

/// Repeatedly deletes and recreates the nodes of all `directories` in one multi request. No tasks
/// are involved, so this measures only the server.
async fn cycle_together(
    client: &Client,
    directories: &[String],
    end: Instant,
) -> anyhow::Result<Vec<Duration>> {
    let options = CreateMode::EphemeralSequential.with_acls(Acls::anyone_all());
    let mut nodes: Vec<String> = Vec::new();
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let asked = Instant::now();
        let mut request = client.new_multi_writer();
        for node in &nodes {
            request.add_delete(node, None)?;
        }
        for directory in directories {
            request.add_create(&format!("{directory}/{NAME}"), DATA, &options)?;
        }
        // As in zklock, each batch has one `setData`, whose reply contains the transaction id of
        // the batch.
        request.add_set_data(&directories[0], b"", None)?;
        let created = request.commit().await?.into_iter().filter_map(|result| match result {
            MultiWriteResult::Create { path, .. } => Some(path),
            _ => None,
        });
        nodes = created.collect();
        latencies.resize(latencies.len() + nodes.len(), asked.elapsed());
    }
    for node in &nodes {
        client.delete(node, None).await?;
    }
    Ok(latencies)
}

/// Joins the queue in `directory` and returns the new node once it is first.
async fn queue(client: &Client, directory: &str) -> anyhow::Result<String> {
    let prefix = format!("{directory}/{NAME}");
    let options = CreateMode::EphemeralSequential.with_acls(Acls::anyone_all());
    let mut request = client.new_multi_writer();
    request.add_create(&prefix, DATA, &options)?;
    request.add_set_data(directory, b"", None)?;
    let (node, children) = match &request.commit().await?[..] {
        [MultiWriteResult::Create { path, .. }, MultiWriteResult::SetData { stat }] => {
            (path.clone(), stat.num_children)
        }
        other => anyhow::bail!("expected the results of a create and a setData, but got {other:?}"),
    };
    if children > 1 {
        let sequence: u32 =
            node.strip_prefix(&prefix).context("the created node has an unexpected name")?.parse()?;
        let name = |distance: u32| format!("{prefix}{:010}", sequence - distance);
        let before = async {
            if let (Some(_), watcher) = client.check_and_watch_stat(&name(1)).await? {
                watcher.changed().await;
            }
            anyhow::Ok(())
        };
        let ahead = async {
            // As in zklock, this is a child watch, because ZooKeeper fires child watches after data
            // watches on a node.
            if children > 2
                && let Ok((_, watcher)) = client.list_and_watch_children(&name(2)).await
            {
                watcher.changed().await;
            }
        };
        // No waiter gives up in this benchmark, so once these two nodes are gone, all earlier ones
        // are gone too.
        tokio::join!(before, ahead).0?;
    }
    Ok(node)
}
