//! Empty databases and chroots, each for one test. The functions for the databases have one
//! signature, so that a case which runs on each database can import any of them under one name.

use zklock_testkit::{Chroot, Error, Folder, MariaDb, Postgres, ZooKeeper};

use crate::Outcome;

/// Must be kept alive while a database is in use, because dropping it deletes the files of SQLite.
#[derive(Debug)]
pub struct Owner {
    _folder: Option<Folder>,
}

/// Creates a database on the shared PostgreSQL server, and returns its URL.
pub async fn postgres() -> Result<(String, Owner), Error> {
    Ok((Postgres::shared().await?.create_database("test").await?, Owner { _folder: None }))
}

/// Creates a database on the shared MariaDB server, and returns its URL.
pub async fn mariadb() -> Result<(String, Owner), Error> {
    Ok((MariaDb::shared().await?.create_database("test").await?, Owner { _folder: None }))
}

/// Returns the URL of an SQLite file, which the first connection creates.
#[expect(clippy::unused_async, reason = "the functions of all databases have the same signature")]
pub async fn sqlite() -> Result<(String, Owner), Error> {
    let folder = Folder::create("sqlite")?;
    let url = format!("sqlite:{}?mode=rwc", folder.path().join("data.db").display());
    Ok((url, Owner { _folder: Some(folder) }))
}

/// Creates a chroot on the shared ZooKeeper server.
pub async fn chroot() -> Outcome<Chroot> {
    Ok(ZooKeeper::shared().await?.chroot("test").await?)
}
