use std::fs;
use std::path::Path;
use std::time::Duration;

use super::postgres::{NOT_OURS, Postgres};
use crate::error::Error;
use crate::port::Port;
use crate::server::{Folder, Launch, Process, Server, find_program, port_was_taken};
use crate::system::Signal;

const MISSING: Error = Error::NotInstalled { what: "Pgpool-II", how: "`apt-get install pgpool2`" };

/// Pgpool-II in front of a [`Postgres`] test server, with its default settings for failovers.
#[derive(Debug)]
pub struct Pgpool {
    server: Server,
}

impl Pgpool {
    /// Starts Pgpool-II, and waits until it accepts connections.
    pub async fn start(postgres: &Postgres) -> Result<Self, Error> {
        Self::launch(postgres, None).await
    }

    /// Starts Pgpool-II so that it sends every read that it may balance to `standby`.
    pub async fn with_standby(primary: &Postgres, standby: &Postgres) -> Result<Self, Error> {
        Self::launch(primary, Some(standby.port().ok_or(NOT_OURS)?)).await
    }

    async fn launch(primary: &Postgres, standby: Option<u16>) -> Result<Self, Error> {
        let primary = primary.port().ok_or(NOT_OURS)?;
        let program = find_program(&["pgpool"], &[]).ok_or(MISSING)?;
        let mut attempts = 0;
        loop {
            attempts += 1;
            let server = prepare(&program, primary, standby)?;
            match server.start().await {
                Ok(()) => return Ok(Self { server }),
                Err(error) if attempts < 5 && port_was_taken(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the URL of the database `postgres`.
    pub fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.server.port())
    }

    /// Shuts Pgpool-II down and returns its log. Dropping it instead leaves its shared memory behind.
    pub async fn stop(self) -> Result<String, Error> {
        self.server.process().end(Signal::Interrupt, Duration::from_mins(1)).await?;
        Ok(self.server.process().log())
    }
}

fn prepare(program: &Path, primary: u16, standby: Option<u16>) -> Result<Server, Error> {
    let (folder, port) = (Folder::create("pgpool")?, Port::claim()?);
    let (settings, users) = (folder.path().join("pgpool.conf"), folder.path().join("pcp.conf"));
    let weights = match standby {
        Some(port) => format!(
            "backend_weight0 = 0\nbackend_hostname1 = '127.0.0.1'\nbackend_port1 = {port}\nbackend_weight1 = 1"
        ),
        None => "backend_weight0 = 1".to_owned(),
    };
    // Version 4.4 renamed `socket_dir`. Each version ignores the name that it does not know.
    let text = format!(
        "backend_clustering_mode = 'streaming_replication'\nlisten_addresses = '127.0.0.1'\nport = {}\n\
         pcp_listen_addresses = ''\nsocket_dir = '{home}'\nunix_socket_directories = '{home}'\n\
         pcp_socket_dir = '{home}'\nlogdir = '{home}'\npid_file_name = '{home}/pid'\npool_passwd = ''\n\
         enable_shared_relcache = off\nsr_check_user = 'postgres'\n\
         backend_hostname0 = '127.0.0.1'\nbackend_port0 = {primary}\n{weights}\n",
        port.number(),
        home = folder.path().display(),
    );
    fs::write(&settings, text).map_err(Error::io("writing the settings of Pgpool-II"))?;
    fs::write(&users, "").map_err(Error::io("writing the users of Pgpool-II"))?;
    let launch = Launch::new(program, folder.path()).args(["-n", "-f"]).arg(&settings).arg("-F").arg(&users);
    Ok(Server::new("Pgpool-II", Process::new(launch), folder, port, "successfully started"))
}
