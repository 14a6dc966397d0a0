//! Files of certificates and keys, as editors and other tools save them.

use std::{fs, process::Command};

use zklock_testkit::{Certificates, MariaDb, Redis, SecuredPostgres, SecuredZooKeeper};

use crate::support::{Site, Store, finish, finish_typed};

fn add_byte_order_mark(file: &str) {
    fs::write(file, format!("\u{feff}{}", fs::read_to_string(file).unwrap())).unwrap();
}

/// Replaces the file `ca` in `url` with copies in other formats, and checks that each error names the format.
async fn expect_named_formats(site: &Site, url: &str, ca: &str) {
    let openssl =
        |args: &[&str]| Command::new("openssl").args(args).args(["-in", ca]).output().unwrap().stdout;
    let text = format!("\u{feff}{}", fs::read_to_string(ca).unwrap());

    for (content, cause) in [
        (Vec::new(), "it is empty"),
        (openssl(&["x509", "-outform", "DER"]), "DER"),
        (openssl(&["base64"]), "base64"),
        (text.encode_utf16().flat_map(u16::to_le_bytes).collect(), "UTF-16"),
    ] {
        fs::write(site.file("saved.pem"), content).unwrap();
        let finished = finish_typed(site, "jobs --url {}", &url.replace(ca, "saved.pem")).await;
        finished.expect_code(1).expect_message("saved.pem").expect_message(cause);
    }
}

async fn expect_named_mistakes_on_database(url: &str, ca: &str) {
    let site = Site::new(Store::Sqlite).await;
    expect_named_formats(&site, url, ca).await;

    add_byte_order_mark(ca);
    finish_typed(&site, "jobs --url {}", url).await.expect_code(1).expect_message("byte order mark");
    let report = finish_typed(&site, "doctor --database {}", url).await.stdout;
    assert!(report.contains("byte order mark"), "{report}");
}

#[tokio::test]
async fn a_wrong_format_is_named_on_postgres() {
    let server = SecuredPostgres::start().await.unwrap();
    expect_named_mistakes_on_database(&server.url(), &server.certificates.file("ca.pem")).await;
}

#[tokio::test]
async fn a_wrong_format_is_named_on_mariadb() {
    let files = Certificates::create().unwrap();
    let builder = MariaDb::builder()
        .option("--ssl")
        .option(format!("--ssl-cert={}", files.file("server.pem")))
        .option(format!("--ssl-key={}", files.file("server.key")));
    let server = builder.start().await.unwrap();

    let ca = files.file("ca.pem");
    let url = server.create_database("secured").await.unwrap();
    expect_named_mistakes_on_database(&format!("{url}?ssl-mode=verify_ca&ssl-ca={ca}"), &ca).await;
}

async fn expect_skipped_marks(url: &str, files: &Certificates) {
    let mut site = Site::new(Store::Sqlite).await;
    url.clone_into(&mut site.url);
    for name in ["ca.pem", "client.pem", "client.key"] {
        let copy = site.file(name).display().to_string();
        fs::copy(files.file(name), &copy).unwrap();
        add_byte_order_mark(&copy);
        site.url = site.url.replace(&files.file(name), &copy);
    }
    finish(site.zklock("jobs")).await.expect_code(0);

    expect_named_formats(&site, url, &files.file("ca.pem")).await;
}

#[tokio::test]
async fn a_byte_order_mark_is_skipped_on_redis() {
    let files = Certificates::create().unwrap();
    let server = Redis::start_with_tls(files.file("server.pem").as_ref(), files.file("server.key").as_ref())
        .await
        .unwrap();

    let [ca, certificate, key] = ["ca.pem", "client.pem", "client.key"].map(|name| files.file(name));
    let url = format!("rediss://localhost:{}?ca={ca}&tls_cert={certificate}&tls_key={key}", server.port());
    expect_skipped_marks(&url, &files).await;
}

#[tokio::test]
async fn a_byte_order_mark_is_skipped_on_zookeeper() {
    let server = SecuredZooKeeper::start().await.unwrap();
    expect_skipped_marks(&server.url(""), &server.certificates).await;
}

/// Returns a new private key in the forms in which tools and secret stores show one.
fn forms_of_a_key(site: &Site, algorithm: &str) -> Vec<String> {
    let run = |script: &str| {
        let output = Command::new("sh").args(["-c", script]).current_dir(site.file("")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
    };
    run(&format!("openssl genpkey {algorithm} -out key.pem"));

    // Each length of the text before the BEGIN line gives that line another encoding.
    let scripts = [
        "echo 'Bag Attributes' | cat - key.pem | openssl base64 -A",
        "echo 'Bag Attributes:' | cat - key.pem | openssl base64 -A",
        "echo 'Bag Attributes: ' | cat - key.pem | openssl base64 -A",
        "openssl base64 -A -in key.pem | openssl base64 -A",
        "grep -v -- ----- key.pem",
        "openssl pkey -in key.pem -outform DER | od -An -v -tx1 | tr -d ' \\n'",
    ];
    scripts.map(run).into()
}

#[tokio::test]
async fn no_form_of_a_private_key_is_printed() {
    let site = Site::new(Store::Sqlite).await;
    let files = Certificates::create().unwrap();
    let redis = Redis::start_with_tls(files.file("server.pem").as_ref(), files.file("server.key").as_ref())
        .await
        .unwrap();
    let postgres = SecuredPostgres::start().await.unwrap();

    // ZooKeeper's files are read before the first connection, so that address needs no server of its own.
    let [ca, certificate] = ["ca.pem", "client.pem"].map(|name| files.file(name));
    let addresses = [
        format!("rediss://localhost:{}?ca={ca}&tls_cert={certificate}&tls_key=", redis.port()),
        format!("zk://localhost:{}?tls_ca={ca}&tls_cert={certificate}&tls_key=", redis.port()),
        postgres.url().replace(&postgres.certificates.file("client.key"), ""),
    ];

    for algorithm in ["-algorithm ED25519", "-algorithm EC -pkeyopt ec_paramgen_curve:P-256"] {
        for key in forms_of_a_key(&site, algorithm) {
            let escaped = key.replace('+', "%2B").replace('=', "%3D").replace('\n', "%0A");
            for address in &addresses {
                let finished = finish_typed(&site, "jobs --url {}", &format!("{address}{escaped}")).await;
                assert!(!finished.stderr.contains(&key[key.len() - 24..key.len() - 8]), "{finished:?}");
                finished.expect_code(1).expect_message("not its content");
            }
        }
    }
}
