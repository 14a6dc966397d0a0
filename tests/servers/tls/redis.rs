//! TLS: authorities, client certificates, server names, and the renewal of certificates.

use std::{env, fs, process::Command, time::Duration};

use zklock::Locks;
use zklock_fixtures::{
    Outcome, SOON,
    redis::{at, expect_error, lock_once, patient},
    soon, until,
};
use zklock_testkit::{Certificates, Folder, Redis, RedisCluster};

/// Returns the options for the authority and the client certificate in `files`.
fn options(files: &Certificates) -> String {
    let [ca, certificate, key] = ["ca.pem", "client.pem", "client.key"].map(|name| files.file(name));
    format!("ca={ca}&tls_cert={certificate}&tls_key={key}")
}

/// Starts a backdated server, and returns it with its TLS address.
async fn start(files: &Certificates, settings: &[&str]) -> Outcome<(Redis, String)> {
    let server = Redis::start_with_tls_port(files, settings).await?;
    server.backdate(&server.url())?;
    let url = format!("rediss://localhost:{}", server.tls_port());
    Ok((server, url))
}

#[tokio::test]
async fn connects_to_a_server_and_a_sentinel_that_require_certificates_and_passwords() -> Outcome {
    let (ours, other) = (Certificates::create()?, Certificates::create()?);
    let [ca, certificate, key] = ["ca.pem", "server.pem", "server.key"].map(|name| ours.file(name));
    let (server, _) = start(&ours, &[]).await?;
    server.command("ACL SETUSER weak on >weak-secret +@connection")?;
    server.command("CONFIG SET requirepass data-secret")?;
    let settings = format!(
        "tls-cert-file {certificate}\ntls-key-file {key}\ntls-ca-cert-file {ca}\ntls-replication yes\n\
         requirepass admin-secret\nuser watcher on >watch-secret +sentinel|get-master-addr-by-name +sentinel|master\n\
         sentinel monitor locks 127.0.0.1 {} 1\nsentinel auth-pass locks data-secret",
        server.tls_port()
    );
    let sentinel = Redis::start_sentinel("tls-port", &settings).await?;
    let tls = format!("{}&tls_name=localhost", options(&ours));
    let direct = format!("rediss://:data-secret@127.0.0.1:{}?{tls}", server.tls_port());
    let watched = format!(
        "rediss+sentinel://:data-secret@127.0.0.1:{}/locks?{tls}&sentinel_user=watcher&sentinel_password=watch-secret",
        sentinel.port()
    );
    let client = |files| options(files).split_once('&').unwrap_or_default().1.to_owned() + "&";
    for url in [&direct, &watched] {
        lock_once(url).await?;
        for (right, wrong, kind, cause) in [
            (&*ca, &*other.file("ca.pem"), "config", "invalid peer certificate"),
            (&*ca, &*key, "config", "no certificate"),
            (&*ca, "-----BEGIN%20PRIVATE%20KEY-----secret", "config", "takes the path of a file"),
            (&*ca, "LS0tLS1CRUdJTiBQUklWQVRFIEtFWS0tLS0tsecret", "config", "takes the path of a file"),
            ("ca.pem", "missing.pem", "config", "missing.pem"),
            ("&tls_name=localhost", "", "config", "`tls_name`"),
            ("=localhost", "=example.com", "config", "not valid for name"),
            (&*client(&ours), "", "config", "`tls_cert`"),
            (&*client(&ours), &*client(&other), "config", "rejected the client certificate"),
            ("client.key", "server.key", "config", "do not belong together"),
            ("client.key", "client.pem", "config", "no unencrypted private key"),
            ("data-secret", "wrong-secret", "refused", "WRONGPASS"),
            (":data-secret@", "", "refused", "NOAUTH"),
            (":data-secret", "weak:weak-secret", "refused", "permissions"),
        ] {
            expect_error(&url.replace(right, wrong), kind, cause).await?;
        }
    }
    let from_sentinel = format!("127.0.0.1:{}: ", sentinel.port());
    expect_error(&watched.replace("watch-secret", "data-secret"), "refused", &from_sentinel).await
}

#[tokio::test]
async fn a_running_process_picks_up_renewed_files() -> Outcome {
    let (used, old, new) = (Certificates::create()?, Certificates::create()?, Certificates::create()?);
    let (server, url) = start(&old, &[]).await?;
    let install = |files: &Certificates| {
        let names = ["ca.pem", "client.pem", "client.key"];
        names.into_iter().try_for_each(|name| fs::copy(files.file(name), used.file(name)).map(drop))
    };
    let locks = patient(&format!("{url}?{}", options(&used))).connect_lazy()?;
    expect_retryable_mistake(&locks).await?;
    install(&old)?;
    let guard = locks.mutex("/long").acquire().await?;

    renew(&server, &new)?;
    expect_retryable_mistake(&locks).await?;
    install(&new)?;
    locks.mutex("/job").acquire().await?.release().await?;
    assert!(guard.is_held());
    Ok(())
}

/// Gives the server the certificates in `files`, and closes zklock's connection.
fn renew(server: &Redis, files: &Certificates) -> Outcome {
    let [ca, certificate, key] = ["ca.pem", "server.pem", "server.key"].map(|name| files.file(name));
    server.command(&format!(
        "CONFIG SET tls-ca-cert-file {ca} tls-cert-file {certificate} tls-key-file {key}"
    ))?;
    server.command("CLIENT KILL TYPE pubsub")?;
    Ok(())
}

/// Waits until a call fails because of the server's certificate, and checks that it can be retried.
async fn expect_retryable_mistake(locks: &Locks) -> Outcome {
    until("the rejection of the certificate", async || {
        let result = locks.mutex("/job").wait(Duration::from_millis(100)).acquire().await;
        let Err(error) = result else { return false };
        let text = error.to_string();
        let is_mistake = text.contains("invalid peer certificate");
        assert!(!is_mistake || error.is_retryable() && text.contains("cannot connect to"), "{text}");
        is_mistake
    })
    .await
}

/// The system's certificates are chosen by the environment, so the test runs in a child process.
#[test]
fn the_system_certificates_are_read_again_and_only_when_needed() -> Outcome {
    let folder = Folder::create("roots")?;
    let child = Command::new(env::current_exe()?)
        .args(["--ignored", "redis::child_with_system_certificates"])
        .env("SSL_CERT_FILE", folder.path().join("roots.pem"))
        .env_remove("SSL_CERT_DIR")
        .output()?;
    assert!(String::from_utf8_lossy(&child.stdout).contains("ok. 1 passed"), "{child:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "the entry point of a child process"]
async fn child_with_system_certificates() -> Outcome {
    let roots = env::var("SSL_CERT_FILE")?;
    assert!(!fs::exists(&roots)?, "this test must not replace real certificates");
    let (old, new) = (Certificates::create()?, Certificates::create()?);
    let (server, url) = start(&old, &["--tls-auth-clients", "no"]).await?;
    lock_once(&format!("{url}?ca={}", old.file("ca.pem"))).await?;
    expect_error(&url, "config", "the system has no trusted certificates").await?;

    fs::copy(old.file("ca.pem"), &roots)?;
    let locks = patient(&url).await?;
    fs::copy(new.file("ca.pem"), &roots)?;
    renew(&server, &new)?;
    Ok(locks.mutex("/job").wait(SOON).acquire().await?.release().await?)
}

/// The nodes redirect to an IP address, and their certificate lists only `localhost`.
#[tokio::test]
async fn a_cluster_keeps_the_server_name_through_redirects_and_a_failover() -> Outcome {
    let mut cluster = RedisCluster::start_with_tls().await?;
    let (_, owner) = cluster.locate("{zklock}:")?;
    cluster.add_replica(owner).await?;
    cluster.nodes[owner].backdate_keys("0", "{zklock}:")?;
    let options = options(cluster.certificates.as_ref().ok_or("the cluster has no certificates")?);
    let hosts = [0, 1, 2].map(|step| format!("localhost:{}", cluster.nodes[(owner + step) % 3].tls_port()));

    // Without `tls_name`, the primary can be reached only under its listed name.
    lock_once(&format!("rediss+cluster://{}?{options}", hosts.join(","))).await?;
    let url = format!("rediss+cluster://{}?{options}", hosts[1]);
    expect_error(&url, "config", "`tls_name`").await?;

    let locks = at(&format!("{url}&tls_name=localhost")).await?;
    let guard = locks.mutex("/job").acquire().await?;
    cluster.nodes[3].command("CLUSTER FAILOVER TAKEOVER")?;
    soon("the loss", guard.lost()).await;
    drop(guard);
    Ok(locks.mutex("/other").acquire().await?.release().await?)
}
