use std::env;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use tokio::process::Command;

use crate::error::Error;
use crate::server::find_program;

/// A ZooKeeper installation on this machine.
#[derive(Debug, Clone)]
pub(crate) struct Install {
    pub(crate) java: PathBuf,
    pub(crate) class_path: OsString,
}

impl Install {
    pub(crate) fn find() -> Result<Self, Error> {
        let class_path = class_path()?;
        Ok(Self { java: java()?, class_path })
    }

    /// Returns a command for a small JVM, which is killed when its handle is dropped.
    pub(crate) fn java_client(class_path: impl AsRef<OsStr>) -> Result<Command, Error> {
        let mut command = Command::new(java()?);
        command.args(["-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"]);
        command.arg("-cp").arg(class_path).kill_on_drop(true);
        Ok(command)
    }
}

fn java() -> Result<PathBuf, Error> {
    let bin = env::var_os("JAVA_HOME").map(|home| Path::new(&home).join("bin"));
    find_program(&["java"], bin.as_slice()).ok_or(Error::NotInstalled {
        what: "Java, which ZooKeeper runs on,",
        how: "`apt-get install default-jre-headless`, or set JAVA_HOME, or set \
              ZKLOCK_TEST_ZOOKEEPER=host:port to use an external server",
    })
}

fn class_path() -> Result<OsString, Error> {
    if let Some(home) = env::var_os("ZOOKEEPER_HOME").filter(|home| !home.is_empty()) {
        return from_archive(Path::new(&home)).ok_or(Error::NotInstalled {
            what: "ZooKeeper",
            how: "ZOOKEEPER_HOME is set, but does not contain lib/zookeeper-<version>.jar; set it to the \
                  folder of an unpacked release 3.5.3 or later",
        });
    }
    from_debian()
        .or_else(|| ["/opt/zookeeper", "/usr/local/zookeeper"].into_iter().find_map(|home| from_archive(Path::new(home))))
        .ok_or(Error::NotInstalled {
            what: "ZooKeeper",
            how: "`apt-get install libzookeeper-java`, or set ZOOKEEPER_HOME to the folder of an unpacked release, or \
                  set ZKLOCK_TEST_ZOOKEEPER=host:port to use an external server",
        })
}

/// Returns the class path of the release unpacked at `home`, which has all its jars in `lib`.
fn from_archive(home: &Path) -> Option<OsString> {
    let lib = home.join("lib");
    let has_it = lib.read_dir().ok()?.flatten().any(|file| {
        let name = file.file_name();
        let name = name.to_string_lossy();
        name.starts_with("zookeeper-") && name.ends_with(".jar")
    });
    has_it.then(|| lib.join("*").into_os_string())
}

/// Returns the class path of the Debian or Ubuntu package. Its jar references all dependencies
/// except a logging backend and the parts of Netty that TLS needs, so those are added here.
fn from_debian() -> Option<OsString> {
    let jars = Path::new("/usr/share/java");
    let zookeeper = jars.join("zookeeper.jar");
    if !zookeeper.is_file() {
        return None;
    }
    let mut class_path = zookeeper.into_os_string();
    for jar in ["slf4j-simple", "netty-codec", "netty-resolver", "netty-transport-native-unix-common"] {
        class_path.push(":");
        class_path.push(jars.join(format!("{jar}.jar")));
    }
    Some(class_path)
}
