//! The forms of database addresses that other clients accept.

use zklock_testkit::Postgres;

use crate::support::{Site, Store, finish};

on_stores!([postgres = Postgres, mariadb = MariaDb]: an_ignored_parameter_is_refused_by_every_command);

#[tokio::test]
async fn an_address_with_a_user_but_no_host_reaches_the_unix_socket() {
    let mut site = Site::new(Store::Sqlite).await;
    // The server resolves this folder relative to its data folder.
    let server = Postgres::builder().setting("unix_socket_directories", ".").start().await.unwrap();
    let folder = server.sql(&server.url(), "SHOW data_directory").await.unwrap();
    server.sql(&server.url(), zklock::fence_table_sql::<zklock::sqlx::Postgres>()).await.unwrap();
    let port = server.port().unwrap();
    for address in [format!("postgres@/postgres?port={port}&"), format!("postgres:a+b@:{port}/postgres?")] {
        site.url = format!("postgres://{address}host={folder}");
        for args in ["run /job -- true", "ls", "adopt --yes"] {
            assert_eq!(finish(site.zklock(args)).await.expect_code(0).stderr, "");
        }
        let report = finish(site.zklock("doctor")).await.stdout;
        assert!(report.contains("role postgres") && !report.contains("connection:"), "{report}");
    }
}

#[tokio::test]
async fn an_address_with_several_hosts_is_explained() {
    let site = Site::new(Store::Sqlite).await;
    for url in [
        "postgres://app:hunter2@127.0.0.1:1,127.0.0.1:2/shop?target_session_attrs=read-write",
        "postgres://app@/shop?host=127.0.0.1,127.0.0.1&port=1,2",
        "mysql://app@127.0.0.1:1,127.0.0.1:2/shop",
    ] {
        for args in ["run /job --url {} -- true", "ls --url {}", "adopt --yes --database {}"] {
            let failed = finish(site.zklock(&args.replace("{}", url))).await;
            assert_ne!(failed.code, Some(0));
            assert!(
                failed.stderr.contains("several hosts") && !failed.stderr.contains("hunter2"),
                "{failed:?}"
            );
        }
    }
}

async fn an_ignored_parameter_is_refused_by_every_command(store: Store) {
    let site = Site::new(store).await;
    let separator = if site.url.contains('?') { '&' } else { '?' };
    let commands = [
        "run /job --url {} -- touch ran",
        "ls --url {}",
        "doctor --url {}",
        "doctor --database {}",
        "adopt --yes --database {}",
    ];

    for (name, value) in [("ssl", "true"), ("schema", "shop"), ("sslpassword", "hunter2")] {
        let url = format!("{}{separator}{name}={value}", site.url);
        for args in commands {
            let failed = finish(site.zklock(&args.replace("{}", &url))).await;
            assert_ne!(failed.code, Some(0));
            assert!(failed.stderr.contains(&format!("`{name}` would be ignored")), "{failed:?}");
            assert!(!failed.stderr.contains("hunter2"), "{failed:?}");
        }
    }
    assert!(!site.file("ran").exists());
}
