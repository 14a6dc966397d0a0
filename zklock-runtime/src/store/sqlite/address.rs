//! Creates the SQLite store, and determines which file holds the locks of a database.

use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use sqlx::{ConnectOptions, Sqlite as Db, SqlitePool, sqlite::SqliteConnectOptions};

use super::{Sqlite, TABLES};
use crate::{
    store::sql::home::{Connect, Home},
    typed::{library_or_command, shown, sqlite_file},
};

impl Home for Db {
    const LOCK_TABLES: &'static str = TABLES;

    fn connect(pool: SqlitePool, migrate: bool) -> Connect {
        let data = SqliteConnectOptions::clone(&pool.connect_options());
        let location = Location::beside(&data);
        Connect::to(Sqlite { data, location, migrate, highest_run: Arc::default() })
    }
}

/// Returns the store for a database that was given by URL instead of by pool.
pub(in crate::store) fn connect(data: SqliteConnectOptions, migrate: bool) -> Connect {
    let location = match Location::beside(&data) {
        Ok(Location::Memory(_))
            if data.get_filename().as_os_str().as_encoded_bytes().starts_with(b"file:") =>
        {
            let advice = library_or_command("for in-memory locks, write \"memory:\"", "name a file");
            Err(format!("every connect to \"sqlite::memory:\" gets separate locks; {advice}"))
        }
        location => location,
    };
    Connect::to(Sqlite { data, location, migrate, highest_run: Arc::default() })
}

/// The location of the lock database.
#[derive(Clone, Debug)]
pub(super) enum Location {
    /// A separate file next to the application's database. The locks cannot be in that database,
    /// because an open transaction there blocks all other writers, including heartbeats.
    File(PathBuf),
    /// An in-memory database with this name, which is used when the data is in memory too.
    Memory(PathBuf),
}

/// The suffix that turns the name of the data file into the name of the lock file.
pub(super) const SUFFIX: &str = "-locks";

impl Location {
    /// Returns the location of the locks for a database. Symbolic links are resolved, because all
    /// processes must arrive at the same lock file however they name the database.
    ///
    /// The error explains why the database cannot have locks and what to use instead.
    pub(super) fn beside(data: &SqliteConnectOptions) -> Result<Self, String> {
        let name = data.get_filename();
        // Use a placeholder file name, because `to_url_lossy` panics if the name is not a valid URL
        // host.
        let url = data.clone().filename("name").to_url_lossy();
        let has_option = |key: &str, value: &str| url.query_pairs().any(|(k, v)| k == key && v == value);
        let is_in_memory = has_option("mode", "memory");

        if name.as_os_str().is_empty()
            || name == Path::new(":memory:")
            || is_in_memory && !has_option("cache", "shared")
        {
            return Err(library_or_command(
                "each connection of the pool has a separate in-memory database; write \"sqlite::memory:\", \
                 which all connections share, or `Locks::builder(\"memory:\").pool(pool)`",
                "the address names no database file; write one as in \"sqlite:/var/lib/shop.db\"",
            )
            .to_owned());
        }
        if is_in_memory {
            return Ok(Self::Memory(with_suffix(name)));
        }

        let Some(name) = sqlite_file(data) else {
            return Err(format!(
                "{} is a URI that may not name a local file; use the path of the database file instead",
                shown(&name.to_string_lossy())
            ));
        };

        let file = canonical(&name).map_err(|error| {
            format!("cannot resolve the path of the database {}: {error}", shown(&name.to_string_lossy()))
        })?;
        if file.is_dir() {
            return Err(format!("{} is a folder; use the path of a database file instead", file.display()));
        }
        Ok(Self::File(with_suffix(&file)))
    }
}

impl std::fmt::Display for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File(file) => f.write_str(&shown(&file.to_string_lossy())),
            Self::Memory(_) => f.write_str("memory"),
        }
    }
}

fn with_suffix(name: &Path) -> PathBuf {
    let mut name = OsString::from(name);
    name.push(SUFFIX);
    name.into()
}

/// Returns the canonical path of a file, even if the file does not exist yet.
fn canonical(name: &Path) -> io::Result<PathBuf> {
    match fs::canonicalize(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !name.is_symlink() => {}
        found => return found,
    }
    let file = name.file_name().ok_or(io::ErrorKind::InvalidFilename)?;
    let folder = match name.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    };
    Ok(fs::canonicalize(folder)?.join(file))
}

/// Returns the device and inode of a file, which distinguish it from a replacement with the same
/// name.
///
/// This must not open the file. Closing any descriptor of a file releases all POSIX locks that the
/// process, and therefore SQLite, holds on it.
#[cfg(unix)]
pub(super) fn identity(file: &Path) -> Option<(u64, u64)> {
    use std::os::unix::fs::MetadataExt;
    fs::metadata(file).ok().map(|file| (file.dev(), file.ino()))
}

/// On other systems an open file cannot be deleted or replaced, so no identity is needed.
#[cfg(not(unix))]
pub(super) fn identity(_: &Path) -> Option<(u64, u64)> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    fn beside(name: &Path) -> Result<PathBuf, String> {
        match Location::beside(&SqliteConnectOptions::new().filename(name))? {
            Location::File(file) => Ok(file),
            Location::Memory(_) => panic!("{} is a file", name.display()),
        }
    }

    /// This test needs Unix, because an ordinary user of Windows may not create symlinks.
    #[cfg(unix)]
    #[test]
    fn g01_all_names_of_a_database_lead_to_the_same_locks() {
        let folder = zklock_testkit::Folder::create("place").unwrap();
        let folder = folder.path().canonicalize().unwrap();
        let [data, link, elsewhere] = ["shop.db", "link.db", "elsewhere"].map(|name| folder.join(name));
        let locks = folder.join("shop.db-locks");
        // The location is the same even before the database file exists.
        assert_eq!(beside(&data).unwrap(), locks);
        std::os::unix::fs::symlink("shop.db", &link).unwrap();
        assert!(
            beside(&link).unwrap_err().contains("link.db"),
            "it will be another file once it leads somewhere"
        );
        fs::write(&data, "").unwrap();
        std::os::unix::fs::symlink(&folder, &elsewhere).unwrap();
        for name in [&data, &link, &elsewhere.join("link.db"), &folder.join("./../").join(&data)] {
            assert_eq!(beside(name).unwrap(), locks, "{}", name.display());
        }
        assert!(beside(&folder).unwrap_err().contains("is a folder"));
        assert!(beside(&folder.join("missing/shop.db")).unwrap_err().contains("missing/shop.db"));
    }

    #[test]
    fn a_database_in_memory_has_locks_if_its_connections_share_it() {
        let location = |url: &str| Location::beside(&url.parse().unwrap());
        assert!(matches!(location("sqlite::memory:"), Ok(Location::Memory(_))));
        assert!(matches!(location("sqlite:x?mode=memory"), Ok(Location::Memory(_))));
        for url in ["sqlite:x?mode=memory&cache=private", "sqlite:", "sqlite:?mode=memory"] {
            assert!(location(url).unwrap_err().contains("write \"sqlite::memory:\""), "{url}");
        }
        assert!(Location::beside(&SqliteConnectOptions::new()).is_err());
    }
}
