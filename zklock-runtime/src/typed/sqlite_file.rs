//! Finds the file that SQLite opens for a name. The rules are those of `sqlite3ParseUri` and
//! `winFullPathname` in SQLite's source.

use std::path::PathBuf;

use sqlx::{ConnectOptions, sqlite::SqliteConnectOptions};

use super::unescaped;

/// Returns the path of the file that a connection with these options opens.
///
/// Returns `None` for a `file:` URI that does not certainly name a file.
pub fn sqlite_file(options: &SqliteConnectOptions) -> Option<PathBuf> {
    let Some(name) = options.get_filename().to_str() else { return Some(options.get_filename().into()) };
    let name = match name.strip_prefix("file:") {
        Some(_) if !reads_uris(options) => return None,
        Some(uri) => path_of_uri(uri)?,
        None => name.to_owned(),
    };
    Some(if cfg!(windows) { without_slash_before_drive(&name) } else { &name }.into())
}

/// Returns whether a `file:` name leads to the file in that URI. With `vfs` or `immutable`, sqlx
/// wraps the name in a URI of its own.
fn reads_uris(options: &SqliteConnectOptions) -> bool {
    // `to_url_lossy` panics if the file name is not a valid URL host.
    let url = options.clone().filename("name").to_url_lossy();
    !url.query_pairs()
        .any(|(key, value)| matches!((&*key, &*value), ("vfs" | "immutable", _) | ("mode", "memory")))
}

/// Decodes the text after `file:`. A query is refused, because it can move the database into memory.
fn path_of_uri(uri: &str) -> Option<String> {
    let uri = uri.split('#').next().filter(|uri| !uri.contains('?'))?;
    let path = match uri.strip_prefix("//") {
        Some(rest) => {
            Some(rest.strip_prefix("localhost").unwrap_or(rest)).filter(|path| path.starts_with('/'))?
        }
        None => uri,
    };
    unescaped(path).filter(|path| !path.is_empty() && path != ":memory:" && !path.contains('\0'))
}

/// Turns `/C:/shop.db`, which is the path of a URL, into `C:/shop.db`.
fn without_slash_before_drive(name: &str) -> &str {
    match name.as_bytes() {
        [b'/', b'a'..=b'z' | b'A'..=b'Z', b':', ..] | [b'/', b'\\', b'\\', b'?', b'\\', ..] => &name[1..],
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select, test_runner::RngSeed};
    use sqlx::Connection;

    use super::*;

    #[test]
    fn a_uri_that_may_name_no_file_has_no_path() {
        for uri in [
            "",
            ":memory:",
            "a?mode=memory",
            "a%3Fmode=memory",
            "a?vfs=memdb",
            "a?immutable=1",
            "//host/a",
            "//localhost2/a",
            "a%2500b",
        ] {
            assert_eq!(sqlite_file(&format!("sqlite:file:{uri}").parse().unwrap()), None, "{uri}");
        }
    }

    #[test]
    fn only_the_slash_before_a_drive_is_removed() {
        for name in ["/C:/a.db", "/c:a.db", r"/\\?\C:\a.db"] {
            assert_eq!(without_slash_before_drive(name), &name[1..]);
        }
        for name in ["C:/a.db", "/a.db", "//server/a.db", "/1:/a.db", "/é:/a.db", "/"] {
            assert_eq!(without_slash_before_drive(name), name);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 200, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default()
        })]

        #[test]
        fn g01_the_path_is_the_file_that_sqlite_creates(
            start in select(&["", "file:", "file:///", "file://localhost/"][..]),
            name in "x([xé #&=+%]|%20|%23|%25|%C3%A9){0,6}x",
        ) {
            let folder = zklock_testkit::Folder::create("names").unwrap();
            let name = format!("{start}{}", folder.path().join(name).display());
            let options = SqliteConnectOptions::new().filename(name).create_if_missing(true);
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async { options.connect().await?.close().await }).unwrap();
            prop_assert!(sqlite_file(&options).unwrap().is_file());
        }
    }
}
