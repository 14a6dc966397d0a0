//! Builds the command that starts a contestant's process.

use std::{
    env,
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};
use tokio::process::Command;
use zklock_testkit::Folder;

use crate::{contestant::Contestant, peer};

const CURATOR: &str = include_str!("../peers/CuratorPeer.java");
const KAZOO: &str = include_str!("../peers/kazoo_peer.py");
/// The jars that Curator needs, as Debian and Ubuntu name them. Their manifests reference their
/// dependencies.
const JARS: [&str; 5] = ["curator-recipes", "curator-framework", "curator-client", "zookeeper", "slf4j-nop"];

/// Builds the contestants' commands, and prepares the Java and Python peers on first use.
#[derive(Default)]
pub(crate) struct Launch {
    folder: Option<Folder>,
    curator_is_compiled: bool,
}

impl Launch {
    pub(crate) async fn command(&mut self, contestant: Contestant, address: &str) -> anyhow::Result<Command> {
        match contestant {
            Contestant::CuratorEach => self.curator(address, "each").await,
            Contestant::CuratorShared => self.curator(address, "shared").await,
            Contestant::Kazoo => self.kazoo(address),
            _ => {
                let mut command = killed_on_exit(env::current_exe()?);
                command.args([peer::WORD, &contestant.word(), address]);
                Ok(command)
            }
        }
    }

    async fn curator(&mut self, address: &str, usage: &str) -> anyhow::Result<Command> {
        let jars = JARS.map(|jar| format!("/usr/share/java/{jar}.jar"));
        if let Some(missing) = jars.iter().find(|jar| !Path::new(jar).is_file()) {
            bail!("{missing} is missing; run scripts/install-peers, or pass --skip curator");
        }
        let classes = self.folder()?;
        let class_path = format!("{}:{}", classes.display(), jars.join(":"));
        if !self.curator_is_compiled {
            let source = classes.join("CuratorPeer.java");
            fs::write(&source, CURATOR)?;
            let mut javac = Command::new("javac");
            javac.args(["-nowarn", "-cp", &class_path, "-d"]).arg(&classes).arg(&source);
            let compiled = javac
                .output()
                .await
                .context("javac failed to start; run scripts/install-peers, or pass --skip curator")?;
            ensure!(compiled.status.success(), "javac: {}", String::from_utf8_lossy(&compiled.stderr));
            self.curator_is_compiled = true;
        }
        let mut java = killed_on_exit("java");
        java.args(["-cp", &class_path, "CuratorPeer", address, usage]);
        Ok(java)
    }

    fn kazoo(&mut self, address: &str) -> anyhow::Result<Command> {
        let python = kazoo_python()?;
        ensure!(
            python.is_file(),
            "{} is missing; run scripts/install-peers, or pass --skip kazoo",
            python.display()
        );
        let script = self.folder()?.join("kazoo_peer.py");
        fs::write(&script, KAZOO)?;
        let mut command = killed_on_exit(python);
        command.arg(script).arg(address);
        Ok(command)
    }

    fn folder(&mut self) -> anyhow::Result<PathBuf> {
        if self.folder.is_none() {
            self.folder = Some(Folder::create("peers")?);
        }
        Ok(self.folder.as_ref().context("the folder is missing after it was created")?.path().to_owned())
    }
}

/// Returns a command whose process is killed when the benchmark exits. A contestant that is waiting
/// for a lock would notice neither the end of its input nor the loss of the servers.
fn killed_on_exit(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--"]).arg(program);
    command
}

/// Returns the interpreter of the virtual environment in which `scripts/install-peers` installs
/// kazoo.
pub(crate) fn kazoo_python() -> anyhow::Result<PathBuf> {
    Ok(target_folder()?.join("kazoo/bin/python"))
}

/// Returns Cargo's target folder, which is two levels above this executable.
pub(crate) fn target_folder() -> anyhow::Result<PathBuf> {
    let program = env::current_exe()?;
    let target = program.ancestors().nth(2).context("this executable is not in a Cargo target folder")?;
    Ok(target.to_owned())
}
