//! Measures how much a service commits when it gets more calls than its pool can serve.
//!
//! This file starts the servers and prints the table. Each row is measured by a `service` in a child
//! process, so that its memory can be measured too.

mod service;

use std::process::Stdio;

use anyhow::ensure;
use tokio::process::Command;
use zklock_testkit::{MariaDb, Postgres};

pub(crate) use self::service::Service;
use crate::{
    curator, delay,
    report::{print_header, print_row},
};

const COLUMNS: [&str; 7] =
    ["calls", "pool", "calm, commits/s", "load × 5", "load × 50", "new connections", "MB at × 50"];

pub(crate) async fn postgres() -> anyhow::Result<()> {
    measure("PostgreSQL", async || {
        let server = Postgres::builder().fsync(true).start().await?;
        Ok((server.create_database("bench").await?, server.port(), server))
    })
    .await
}

pub(crate) async fn mariadb() -> anyhow::Result<()> {
    measure("MariaDB", async || {
        let server = MariaDb::builder().fsync(true).start().await?;
        Ok((server.create_database("bench").await?, server.port(), server))
    })
    .await
}

/// `start` returns the URL, the port and the owner of a new server. Each row needs its own, because an
/// overload can leave thousands of connection attempts behind.
async fn measure<S>(
    database: &str,
    start: impl AsyncFn() -> anyhow::Result<(String, Option<u16>, S)>,
) -> anyhow::Result<()> {
    let zookeeper = curator::start_server().await?;
    print_header(&format!("Overload on {database}"), &COLUMNS);
    for connections in ["4", "32"] {
        for (name, way, is_on_zookeeper) in [
            ("by hand", "by-hand", false),
            ("locks in the database", "plain", false),
            ("the same with `retry` and `once`", "retry-and-once", false),
            ("locks on ZooKeeper", "plain", true),
            ("the same with `retry` and `once`", "retry-and-once", true),
        ] {
            let (url, port, _server) = start().await?;
            let url = delay::proxied(&url, port)?;
            let mut service = Command::new(std::env::current_exe()?);
            service.args(["service", way, connections, &url]).kill_on_drop(true).stdout(Stdio::piped());
            // anyhow would otherwise capture a backtrace for each rejected call.
            service.env("RUST_LIB_BACKTRACE", "0");
            if is_on_zookeeper {
                service.arg(zookeeper.chroot("bench").await?.url());
            }
            let output = service.spawn()?.wait_with_output().await?;
            ensure!(output.status.success(), "the service `{way}` with {connections} connections failed");
            print_row(
                name,
                &String::from_utf8(output.stdout)?.lines().map(str::to_owned).collect::<Vec<_>>(),
            );
        }
    }
    Ok(())
}
