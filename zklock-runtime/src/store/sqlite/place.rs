//! In which file the locks of a database are.

use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
};

use sqlx::{ConnectOptions, sqlite::SqliteConnectOptions};

/// Where the locks are kept.
#[derive(Clone, Debug)]
pub(super) enum Place {
    /// Beside the data, since a transaction on the data keeps all others from writing for as long as its body runs.
    File(PathBuf),
    /// In the memory of this process, under this name, as the data is.
    Memory(PathBuf),
}

/// What the name of the locks has more than that of the data.
const SUFFIX: &str = "-locks";

impl Place {
    /// The locks that belong to a database. All who open it must come to the same file, by whatever name.
    ///
    /// Errors: why there is none, and what to write instead.
    pub(super) fn beside(data: &SqliteConnectOptions) -> Result<Self, String> {
        let name = data.get_filename();
        // Under another name: the driver's address panics with one that is no host.
        let url = data.clone().filename("name").to_url_lossy();
        let says = |key: &str, value: &str| url.query_pairs().any(|(k, v)| k == key && v == value);
        let is_in_memory = says("mode", "memory");
        if name.as_os_str().is_empty()
            || name == Path::new(":memory:")
            || is_in_memory && !says("cache", "shared")
        {
            return Err(
                "each connection of the pool has a database in memory of its own; write \"sqlite::memory:\", which its \
                 connections share, or `Locks::builder(\"memory:\").pool(pool)`"
                    .to_owned(),
            );
        }
        if is_in_memory {
            return Ok(Self::Memory(with_suffix(name)));
        }
        if name.as_os_str().as_encoded_bytes().starts_with(b"file:") {
            return Err(format!("{} is an URI; give the name of the file", name.display()));
        }
        let file =
            real(name).map_err(|error| format!("there is no place for {}: {error}", name.display()))?;
        if file.is_dir() {
            return Err(format!("{} is a folder; name a file in it", file.display()));
        }
        Ok(Self::File(with_suffix(&file)))
    }
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File(file) => file.display().fmt(f),
            Self::Memory(_) => f.write_str("memory"),
        }
    }
}

fn with_suffix(name: &Path) -> PathBuf {
    let mut name = OsString::from(name);
    name.push(SUFFIX);
    name.into()
}

/// The file itself, whatever links lead to it, also if it is still to be created.
fn real(name: &Path) -> io::Result<PathBuf> {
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

/// Tells a file from another one that took its name.
///
/// It is never opened for that: whoever closes a file loses the locks that SQLite has on it in the same process.
#[cfg(unix)]
pub(super) fn identity(file: &Path) -> Option<(u64, u64)> {
    use std::os::unix::fs::MetadataExt;
    fs::metadata(file).ok().map(|file| (file.dev(), file.ino()))
}

/// An open file keeps its name.
#[cfg(not(unix))]
pub(super) fn identity(_: &Path) -> Option<(u64, u64)> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn beside(name: &Path) -> Result<PathBuf, String> {
        match Place::beside(&SqliteConnectOptions::new().filename(name))? {
            Place::File(file) => Ok(file),
            Place::Memory(_) => panic!("{} is a file", name.display()),
        }
    }

    #[cfg(unix)]
    #[test]
    fn g01_all_names_of_a_database_lead_to_the_same_locks() {
        let folder = zklock_testkit::Folder::create("place").unwrap();
        let folder = folder.path().canonicalize().unwrap();
        let [data, link, elsewhere] = ["shop.db", "link.db", "elsewhere"].map(|name| folder.join(name));
        let locks = folder.join("shop.db-locks");
        // Before there is anything, too.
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
        let place = |url: &str| Place::beside(&url.parse().unwrap());
        assert!(matches!(place("sqlite::memory:"), Ok(Place::Memory(_))));
        assert!(matches!(place("sqlite:x?mode=memory"), Ok(Place::Memory(_))));
        for url in ["sqlite:x?mode=memory&cache=private", "sqlite:", "sqlite:?mode=memory"] {
            assert!(place(url).unwrap_err().contains("write \"sqlite::memory:\""), "{url}");
        }
        assert!(Place::beside(&SqliteConnectOptions::new()).is_err());
    }
}
