//! The commands with which an operator dumps, loads, empties or write-protects a lock database.
//!
//! They affect only zklock's tables. The counters keep their history, so that the checker can still
//! find a lost update.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::process::Command;
use zklock::sqlx::{self, AssertSqlSafe, Connection as _, SqliteConnection};

use crate::error::Error;
use crate::server::Folder;
use crate::sql::Postgres;
use crate::torture::store::{Host, Tables};

/// A lock database, and a temporary folder for one dump of it.
#[derive(Debug)]
pub(super) struct Database<'a> {
    tables: &'a Tables,
    postgres: &'a Postgres,
    folder: Folder,
}

impl<'a> Database<'a> {
    pub(super) fn of(tables: &'a Tables, postgres: &'a Postgres) -> Result<Self, Error> {
        Ok(Self { tables, postgres, folder: Folder::create("torture-dump")? })
    }

    pub(super) async fn dump(&self) -> Result<(), Error> {
        let mut command = match &self.tables.host {
            Host::Postgres => {
                let mut command = self.postgres_program("pg_dump").await?;
                command.args(["--clean", "--if-exists", "--table=zklock_*"]);
                command
            }
            Host::Sqlite(_) => {
                return self.sql(&format!("VACUUM INTO '{}'", self.file().display())).await.map(drop);
            }
            host => {
                let name = if matches!(host, Host::MariaDb(_)) { "mariadb-dump" } else { "mysqldump" };
                let mut command = self.mysql_program(name).await?;
                command.arg("--single-transaction");
                command
            }
        };
        let file = File::create(self.file()).map_err(Error::io("creating the dump"))?;
        run(command.stdin(Stdio::null()).stdout(file)).await
    }

    pub(super) async fn load(&self) -> Result<(), Error> {
        let mut command = match &self.tables.host {
            Host::Postgres => {
                let mut command = self.postgres_program("psql").await?;
                command.args(["-X", "--single-transaction", "--set=ON_ERROR_STOP=1", "--file=-"]);
                command
            }
            Host::Sqlite(_) => {
                let names = self.table_names().await?;
                // Empty all tables first, because deleting a session also deletes its entries.
                let steps = each(&names, "DELETE FROM main.{}")
                    + &each(&names, "INSERT INTO main.{} SELECT * FROM dump.{}");
                let text =
                    format!("ATTACH '{}' AS dump; BEGIN IMMEDIATE; {steps} COMMIT", self.file().display());
                return self.sql(&text).await.map(drop);
            }
            Host::MariaDb(_) => self.mysql_program("mariadb").await?,
            _ => self.mysql_program("mysql").await?,
        };
        let file = File::open(self.file()).map_err(Error::io("opening the dump"))?;
        run(command.stdin(file).stdout(Stdio::null())).await
    }

    pub(super) async fn truncate(&self) -> Result<(), Error> {
        let mut names = self.table_names().await?;
        // MariaDB and MySQL truncate one table at a time. The store id must go first, or a call could
        // write a fence row with the old id after the fence table has been emptied.
        names.sort_by_key(|name| name != "zklock_server");
        let text = match &self.tables.host {
            Host::Postgres => format!("TRUNCATE {} RESTART IDENTITY", names.join(", ")),
            Host::Sqlite(_) => format!("BEGIN IMMEDIATE; {} COMMIT", each(&names, "DELETE FROM {}")),
            _ => format!("SET foreign_key_checks = 0; {}", each(&names, "TRUNCATE {}")),
        };
        self.sql(&text).await.map(drop)
    }

    pub(super) async fn set_read_only(&self, is_read_only: bool) -> Result<(), Error> {
        if let Host::Postgres = self.tables.host {
            self.sql(&format!("ALTER SYSTEM SET default_transaction_read_only = {is_read_only}")).await?;
            return self.sql("SELECT pg_reload_conf()").await.map(drop);
        }
        self.sql(&format!("SET GLOBAL read_only = {}", u8::from(is_read_only))).await.map(drop)
    }

    async fn table_names(&self) -> Result<Vec<String>, Error> {
        let query = match &self.tables.host {
            Host::Postgres => "SELECT tablename FROM pg_tables WHERE tablename LIKE 'zklock%'",
            Host::Sqlite(_) => "SELECT name FROM sqlite_master WHERE type = 'table' AND name LIKE 'zklock%'",
            _ => "SHOW TABLES",
        };
        Ok(self.sql(query).await?.lines().map(str::to_owned).collect())
    }

    /// Runs `text` as an administrator, and returns one line per row.
    async fn sql(&self, text: &str) -> Result<String, Error> {
        let url = &self.tables.direct;
        match &self.tables.host {
            Host::MariaDb(server) => server.sql(url, text).await,
            Host::MySql(server) => server.sql(url, text).await,
            Host::Sqlite(folder) => sqlite(&lock_file(folder.path())?, text)
                .await
                .map_err(|error| Error::Answer { asked: text.to_owned(), answer: error.to_string() }),
            Host::Postgres | Host::Redis(_) => self.postgres.sql(url, text).await,
        }
    }

    /// Returns a command for one of the programs that were installed with the PostgreSQL server.
    async fn postgres_program(&self, name: &str) -> Result<Command, Error> {
        let folder = self.sql("SELECT setting FROM pg_config WHERE name = 'BINDIR'").await?;
        let mut command = Command::new(Path::new(&folder).join(name));
        command.arg("--dbname").arg(&self.tables.direct);
        Ok(command)
    }

    /// Returns a command for one of the programs that were installed with the MariaDB or MySQL server.
    async fn mysql_program(&self, name: &str) -> Result<Command, Error> {
        let answer = self.sql("SELECT @@basedir, @@port, DATABASE()").await?;
        let [folder, port, database] = answer.split('\t').collect::<Vec<_>>()[..] else {
            return Err(Error::Answer { asked: "the server's folder and port".into(), answer });
        };
        let mut command = Command::new(Path::new(folder).join("bin").join(name));
        command.args([
            "--no-defaults",
            "--user=root",
            "--host=127.0.0.1",
            &format!("--port={port}"),
            database,
        ]);
        command.args(matches!(self.tables.host, Host::MariaDb(_)).then_some("--skip-ssl"));
        Ok(command)
    }

    fn file(&self) -> PathBuf {
        self.folder.path().join("dump")
    }
}

/// Returns `statement` once for each of the table `names`, with `{}` replaced by the name.
fn each(names: &[String], statement: &str) -> String {
    names.iter().flat_map(|name| [statement.replace("{}", name), "; ".to_owned()]).collect()
}

async fn run(command: &mut Command) -> Result<(), Error> {
    let asked = format!("{:?}", command.as_std());
    let child = command.stderr(Stdio::piped()).kill_on_drop(true).spawn();
    let child = child.map_err(Error::io(format!("running {asked}")))?;
    let output = child.wait_with_output().await.map_err(Error::io(format!("waiting for {asked}")))?;
    if output.status.success() {
        return Ok(());
    }
    Err(Error::Answer { asked, answer: String::from_utf8_lossy(&output.stderr).into_owned() })
}

/// Finds the file in which zklock stores the locks of the SQLite database in `folder`.
fn lock_file(folder: &Path) -> Result<PathBuf, Error> {
    let files = fs::read_dir(folder).map_err(Error::io("listing the SQLite files"))?;
    let mut files = files.flatten().map(|file| file.path());
    files.find(|file| file.to_string_lossy().ends_with("-locks")).ok_or_else(|| Error::Answer {
        asked: format!("the lock file in {}", folder.display()),
        answer: "there is none".into(),
    })
}

async fn sqlite(file: &Path, text: &str) -> sqlx::Result<String> {
    let mut connection = SqliteConnection::connect(&format!("sqlite:{}", file.display())).await?;
    let lines: Vec<String> =
        sqlx::query_scalar(AssertSqlSafe(text.to_owned())).fetch_all(&mut connection).await?;
    connection.close().await?;
    Ok(lines.join("\n"))
}
