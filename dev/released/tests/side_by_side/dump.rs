//! Writes and restores the files in `dev/released/dumps`, which hold data that releases have stored.

use std::{
    collections::BTreeMap,
    fs,
    path::PathBuf,
    process::Command,
    time::{SystemTime, UNIX_EPOCH},
};

use redis::Commands as _;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use zklock::sqlx::{
    self, AssertSqlSafe, Connection as _, MySqlConnection, PgConnection, SqliteConnection,
    mysql::MySqlConnectOptions,
};
use zklock_testkit::ZooKeeper;

use crate::support::Outcome;

/// The file that lists the first digits of each job record. Releases without jobs have no such file.
const JOB_STARTS: &str = "job-starts.json";

/// The last digits in the first scheduling of a job whose period is `YEAR`: the attempt, the period's hash and the outcome.
const YEARLY_SCHEDULE: &str = "015941";

/// The data that one service of a release has left in its database and in its lock store.
pub(crate) struct Dump {
    folder: PathBuf,
}

/// The addresses of a service's lock store and database.
pub(crate) struct Servers<'a> {
    pub(crate) locks: &'a str,
    pub(crate) database: &'a str,
    /// The server of `locks`, if that is ZooKeeper. A dump includes its root, so tests must not share it.
    pub(crate) zookeeper: Option<&'a ZooKeeper>,
}

impl Dump {
    pub(crate) fn of(release: &str, name: &str) -> Self {
        Self { folder: [env!("CARGO_MANIFEST_DIR"), "dumps", release, name].iter().collect() }
    }

    /// Fills empty servers. Returns the ensemble id and the last token that the release has granted.
    pub(crate) async fn restore(&self, servers: &Servers<'_>) -> Outcome<(String, String)> {
        run_sql(servers.database, self.read("database.sql")?).await?;
        if let Some(zookeeper) = servers.zookeeper {
            restore_nodes(zookeeper, self.read_json("zookeeper.json")?).await?;
        } else if servers.locks.starts_with("redis:") {
            restore_hashes(servers.locks, self.read_json("redis.json")?)?;
        } else if servers.locks.starts_with("sqlite:") {
            run_sql(&lock_file(servers.locks), self.read("lock-file.sql")?).await?;
        }
        self.read_json("token.json")
    }

    pub(crate) fn exists(&self) -> bool {
        self.folder.join("token.json").exists()
    }

    /// Writes the dump, with the `token` that [`Self::restore`] returns. `job_starts` has the time in each job record.
    pub(crate) async fn write(
        &self,
        servers: &Servers<'_>,
        token: &(String, String),
        job_starts: &[SystemTime],
    ) -> Outcome {
        fs::create_dir_all(&self.folder)?;
        fs::write(self.folder.join("database.sql"), dump_sql(servers.database)?)?;
        if let Some(zookeeper) = servers.zookeeper {
            self.write_json("zookeeper.json", &dump_nodes(zookeeper).await?)?;
        } else if servers.locks.starts_with("redis:") {
            self.write_json("redis.json", &dump_hashes(servers.locks)?)?;
        } else if servers.locks.starts_with("sqlite:") {
            fs::write(self.folder.join("lock-file.sql"), dump_sql(&lock_file(servers.locks))?)?;
        }

        let job_starts = job_starts.iter().map(millis).collect::<Outcome<Vec<_>>>()?;
        self.write_json(JOB_STARTS, &job_starts)?;
        self.write_json("token.json", token)
    }

    /// Reads a file of the dump, and moves its job records to the present. A record counts only in the period of its start.
    fn read(&self, name: &str) -> Outcome<String> {
        let file = self.folder.join(name);
        let text =
            fs::read_to_string(&file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
        let mut text = backdate_first_scheduling(text);

        let job_starts = self.folder.join(JOB_STARTS);
        if job_starts.exists() {
            let now = millis(&SystemTime::now())?;
            for start in serde_json::from_slice::<Vec<String>>(&fs::read(job_starts)?)? {
                text = text.replace(&start, &now);
            }
        }
        Ok(text)
    }

    fn read_json<T: DeserializeOwned>(&self, name: &str) -> Outcome<T> {
        Ok(serde_json::from_str(&self.read(name)?)?)
    }

    fn write_json(&self, name: &str, value: &impl Serialize) -> Outcome {
        Ok(fs::write(self.folder.join(name), serde_json::to_string_pretty(value)? + "\n")?)
    }
}

/// Moves the first scheduling in `text`, if any, to the year 2001.
fn backdate_first_scheduling(text: String) -> String {
    let mut numbers = text.split(|character: char| !character.is_ascii_digit());
    match numbers.find(|number| number.len() == 19 && number.ends_with(YEARLY_SCHEDULE)) {
        Some(record) => text.replace(record, &format!("1000000000000{YEARLY_SCHEDULE}")),
        None => text,
    }
}

fn millis(time: &SystemTime) -> Outcome<String> {
    Ok(time.duration_since(UNIX_EPOCH)?.as_millis().to_string())
}

fn lock_file(sqlite_url: &str) -> String {
    sqlite_url.replace("?mode=", "-locks?mode=")
}

async fn run_sql(url: &str, text: String) -> Outcome {
    let statements = sqlx::raw_sql(AssertSqlSafe(text));
    if url.starts_with("postgres:") {
        statements.execute(&mut PgConnection::connect(url).await?).await?;
    } else if url.starts_with("mysql:") {
        statements.execute(&mut MySqlConnection::connect(url).await?).await?;
    } else {
        statements.execute(&mut SqliteConnection::connect(url).await?).await?;
    }
    Ok(())
}

/// Runs the database's own dump program.
fn dump_sql(url: &str) -> Outcome<String> {
    let mut command;
    if let Some(file) = url.strip_prefix("sqlite:") {
        command = Command::new("sqlite3");
        command.args([file.trim_end_matches("?mode=rwc"), ".dump"]);
    } else if url.starts_with("postgres:") {
        command = Command::new("pg_dump");
        command.args(["--inserts", "--no-owner", url]);
    } else {
        let options: MySqlConnectOptions = url.parse()?;
        command = Command::new("mariadb-dump");
        command.args(["--no-defaults", "--skip-ssl", "--skip-comments", "--hex-blob"]);
        command.args(["--host", options.get_host(), "--port", &options.get_port().to_string()]);
        command.args(["--user", options.get_username()]).args(options.get_database());
    }

    let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    // A line with a leading backslash is a command for `psql`, which the server would reject.
    let text = String::from_utf8(output.stdout)?;
    Ok(text.split_inclusive('\n').filter(|line| !line.starts_with('\\')).collect())
}

/// The fields of each Redis key. A service that has stopped leaves only hashes.
type Hashes = BTreeMap<String, BTreeMap<String, String>>;

fn restore_hashes(url: &str, hashes: Hashes) -> Outcome {
    let mut client = redis::Client::open(url)?;
    for (key, mut fields) in hashes {
        // An upgrade does not restart Redis, so the data must not name the `run_id` of another server.
        fields.remove("run");
        redis::cmd("HSET").arg(key).arg(fields).exec(&mut client)?;
    }
    Ok(())
}

fn dump_hashes(url: &str) -> Outcome<Hashes> {
    let mut client = redis::Client::open(url)?;
    let keys: Vec<String> = client.keys("*")?;
    keys.into_iter().map(|key| Ok((key.clone(), client.hgetall(key)?))).collect()
}

/// The state of a ZooKeeper server that has no sessions.
#[derive(Deserialize, Serialize)]
struct Tree {
    /// The id of the last transaction. Fencing tokens contain these ids, so a restore must reach it.
    zxid: u64,
    /// The data of each node. A parent sorts before its children.
    nodes: BTreeMap<String, String>,
}

async fn restore_nodes(server: &ZooKeeper, tree: Tree) -> Outcome {
    for (path, data) in &tree.nodes {
        server.create_node(&restamp(server, path).await?, data.as_bytes()).await?;
    }

    // Each read opens and closes a session, which are two transactions.
    while last_zxid(server).await? < tree.zxid {
        server.node("/").await?;
    }
    Ok(())
}

/// Returns the path at which to restore a node.
///
/// The stamp of a copied ensemble id names the creation of its chroot, which an upgrade does not change. With the
/// stamp of the dump, zklock would delete the copy as one that comes from another ensemble.
async fn restamp(server: &ZooKeeper, path: &str) -> Outcome<String> {
    let Some((chroot, _)) = path.split_once("/_c_zklock_ensemble/copy-") else { return Ok(path.to_owned()) };
    let node = server.node(chroot).await?.ok_or("the chroot is missing")?;
    Ok(format!("{chroot}/_c_zklock_ensemble/copy-{:x}-{}", node.czxid, node.ctime))
}

async fn dump_nodes(server: &ZooKeeper) -> Outcome<Tree> {
    let mut tree = Tree { zxid: last_zxid(server).await?, nodes: BTreeMap::new() };
    let mut parents = vec!["/".to_owned()];
    while let Some(parent) = parents.pop() {
        for name in server.children(&parent).await? {
            let path = format!("{}/{name}", parent.trim_end_matches('/'));
            if let Some(node) = server.node(&path).await?.filter(|_| path != "/zookeeper") {
                tree.nodes.insert(path.clone(), String::from_utf8(node.data)?);
                parents.push(path);
            }
        }
    }
    Ok(tree)
}

async fn last_zxid(server: &ZooKeeper) -> Outcome<u64> {
    let status = server.word("srvr").await?;
    let digits = status.lines().find_map(|line| line.strip_prefix("Zxid: 0x")).ok_or("`srvr` has no zxid")?;
    Ok(u64::from_str_radix(digits, 16)?)
}
