//! Users who may not write all files of an SQLite store.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt, chown},
};

use rustix::process::geteuid;
use zklock::sqlx::{self, Connection, SqliteConnection};

use crate::support::{BINARY, Finished, Running, Site, Store, finish};

/// Runs `zklock ARGS` without root's power to ignore the permissions of files.
async fn unprivileged(site: &Site, args: &str) -> Finished {
    if !geteuid().is_root() {
        return finish(site.zklock(args)).await;
    }

    let mut command = site.command("setpriv");
    command.args(["--bounding-set=-all", "--inh-caps=-all", BINARY]).args(args.split(' '));
    finish(command).await
}

fn allow_only_reading(site: &Site, name: &str) {
    fs::set_permissions(site.file(name), Permissions::from_mode(0o444)).unwrap();
    if geteuid().is_root() {
        chown(site.file(name), Some(4711), None).unwrap();
    }
}

#[tokio::test]
async fn a_reader_leaves_no_files_beside_an_unused_lock_file() {
    let site = Site::new(Store::Sqlite).await;
    finish(site.run("", "true")).await.expect_code(0);
    // A listing waits until SQLite has closed the file.
    finish(site.zklock("ls")).await.expect_code(0);
    allow_only_reading(&site, "shop.db-locks");

    // Only root can give the file to another user. The file's owner may list it, but fails in `doctor`.
    let refusals: &[_] = if geteuid().is_root() {
        &[("jobs", 1), ("ls", 1), ("show /job", 1), ("doctor", 0), ("run /job -- true", 125)]
    } else {
        &[("doctor", 1), ("run /job -- true", 125)]
    };
    for &(args, code) in refusals {
        let finished = unprivileged(&site, args).await.expect_code(code);
        assert!(format!("{finished:?}").contains("may not write"), "{finished:?}");
        // Without the folder's group, the files that a listing creates would lock the services out.
        assert!(format!("{finished:?}").contains("chmod g+rwxs"), "{finished:?}");
        assert!(
            !site.file("shop.db-locks-wal").exists() && !site.file("shop.db-locks-shm").exists(),
            "{args}"
        );
    }
}

#[tokio::test]
async fn the_owner_can_list_a_read_only_copy() {
    let site = Site::new(Store::Sqlite).await;
    finish(site.run("", "true")).await.expect_code(0);
    // A listing waits until SQLite has closed the file.
    finish(site.zklock("ls")).await.expect_code(0);
    fs::set_permissions(site.file("shop.db-locks"), Permissions::from_mode(0o444)).unwrap();

    unprivileged(&site, "ls").await.expect_code(0);
}

#[tokio::test]
async fn a_reader_can_list_while_a_service_is_connected() {
    let site = Site::new(Store::Sqlite).await;
    let _held = site.locks().await.mutex("/job").timeout(None).acquire().await.unwrap();
    for name in ["shop.db-locks", "shop.db-locks-wal", "shop.db-locks-shm"] {
        allow_only_reading(&site, name);
    }

    assert!(unprivileged(&site, "ls").await.expect_code(0).stdout.contains("/job"));
}

#[tokio::test]
async fn doctor_leaves_no_files_beside_data_that_it_may_only_read() {
    let site = Site::new(Store::Sqlite).await;
    site.locks().await.close().await;
    let url = site.url.replace("shop.db", "data.db");
    let mut data = SqliteConnection::connect(&url).await.unwrap();
    sqlx::raw_sql("PRAGMA journal_mode = wal").execute(&mut data).await.unwrap();
    data.close().await.unwrap();
    allow_only_reading(&site, "data.db");

    let report = unprivileged(&site, &format!("doctor --database {url}")).await;
    assert!(!site.file("data.db-wal").exists());
    assert!(report.expect_code(0).stdout.contains("foreign-fence: not checked"));
}

#[tokio::test]
async fn doctor_and_run_name_a_wal_file_that_the_service_may_not_write() {
    let site = Site::new(Store::Sqlite).await;
    let _service = site.locks().await;
    allow_only_reading(&site, "shop.db-locks-wal");

    let report = unprivileged(&site, "doctor").await.expect_code(1).stdout;
    assert!(report.contains("error    rights") && report.contains("shop.db-locks-wal"), "{report}");
    unprivileged(&site, "run /job -- true").await.expect_code(125).expect_message("`-wal`");
}

/// The files that a listing creates must be writable for the service's group from their first moment.
#[tokio::test]
async fn a_listing_does_not_mask_the_permissions_of_the_group_but_a_job_does() {
    let site = Site::new(Store::Sqlite).await;
    let with_umask = |args: &str| {
        let mut command = site.command("sh");
        command.args(["-c", &format!("umask 027; exec '{BINARY}' {args}")]);
        command
    };
    assert_eq!(finish(with_umask("run /job -- sh -c umask")).await.expect_code(0).stdout, "0027\n");

    let mut listing = Running::start(with_umask("--json ls --watch"));
    listing.line().await;
    let status = fs::read_to_string(format!("/proc/{}/status", listing.id().as_raw_nonzero())).unwrap();
    assert!(status.contains("Umask:\t0007"), "{status}");
}
