//! Finds out whether an SQLite address misses the database of the other processes. Any file name gives
//! working locks, so no error would reveal that.

use std::path::{self, Path};

use sqlx::sqlite::SqliteConnectOptions;

use crate::typed::{Slip, shown, sqlite_file};

/// Describes the first mistake in `url`.
pub(super) fn find_mistake(url: &str) -> Option<String> {
    let options: SqliteConnectOptions = url.parse().ok()?;
    // The store refuses a name that leads to no file, such as that of `sqlite::memory:`.
    let file = sqlite_file(&options)?;
    let name = file.to_str().filter(|name| !name.is_empty())?;

    let (location, query) =
        url.strip_prefix("sqlite:").map(|rest| rest.split_once('?').unwrap_or((rest, "")))?;
    let has_option = |wanted| query.split('&').any(|option| option == wanted);
    let is_beside_database = |suffix| name.strip_suffix(suffix).is_some_and(|data| Path::new(data).is_file());

    if has_option("mode=memory") {
        Some("with `mode=memory`, its locks exclude no other process".to_owned())
    } else if let Some(slip) = location.rsplit(path::is_separator).next().and_then(Slip::in_name) {
        Some(format!(
            "its file name has {slip}, so it has its own locks; if the name is right, percent-encode \
             those characters, as in %23 for `#`, which keeps the same locks"
        ))
    } else if let Some(suffix) = ["-locks", "-wal", "-shm"].into_iter().find(|&end| is_beside_database(end)) {
        Some(format!("it names a file beside the database, so it has its own locks; remove `{suffix}`"))
    } else if file.exists() || has_option("mode=rwc") && file.is_absolute() {
        // `mode=rwc` allows for a new database, but a relative name may still be in the wrong folder.
        None
    } else {
        Some(format!(
            "there is no database {:?}, so other processes may use other locks; correct the path, or create \
             that file if you need only locks",
            path::absolute(shown(name)).ok()?.to_string_lossy()
        ))
    }
}
