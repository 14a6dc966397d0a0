//! TLS, passwords, prefixes and Unix sockets.

use std::{process::Command, time::Duration};

use zklock::Locks;
use zklock_testkit::{Folder, Redis, RedisCluster, wait_until};

use crate::{
    FAILOVER, at, expect_error, lock_once,
    support::{Outcome, queued, soon},
};

/// Creates a self-signed certificate for 127.0.0.1, and returns its file and the file of its key.
fn certificate(folder: &Folder, name: &str) -> Outcome<(String, String)> {
    let request = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout {name}.key -out {name}.pem \
         -subj /CN={name} -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE"
    );
    let made = Command::new("openssl").args(request.split(' ')).current_dir(folder.path()).output()?;
    assert!(made.status.success(), "{made:?}");
    let stem = folder.path().join(name).display().to_string();
    Ok((format!("{stem}.pem"), format!("{stem}.key")))
}

#[tokio::test]
async fn a_server_and_a_sentinel_that_require_tls_and_their_own_passwords() -> Outcome {
    let folder = Folder::create("tls")?;
    let ((ca, key), (other_ca, _)) = (certificate(&folder, "ours")?, certificate(&folder, "other")?);
    let rights = "--requirepass data-secret --user weak on >weak-secret +@connection";
    let rights: Vec<_> = rights.split(' ').collect();
    let server = Redis::start_with_tls_and(ca.as_ref(), key.as_ref(), &rights).await?;
    let settings = format!(
        "tls-cert-file {ca}\ntls-key-file {key}\ntls-ca-cert-file {ca}\ntls-auth-clients no\ntls-replication yes\n\
         requirepass admin-secret\nuser watcher on >watch-secret +sentinel|get-master-addr-by-name +sentinel|master\n\
         sentinel monitor locks 127.0.0.1 {} 1\nsentinel auth-pass locks data-secret",
        server.port()
    );
    let sentinel = Redis::start_sentinel("tls-port", &settings).await?;
    let direct = format!("rediss://:data-secret@127.0.0.1:{}?ca={ca}", server.port());
    let watched = format!(
        "rediss+sentinel://:data-secret@127.0.0.1:{}/locks?ca={ca}&sentinel_user=watcher&sentinel_password=watch-secret",
        sentinel.port()
    );
    for url in [&direct, &watched] {
        lock_once(url).await?;
        for (right, wrong, kind, cause) in [
            (&*ca, &*other_ca, "unavailable", "UnknownIssuer"),
            (&*ca, &*key, "config", "no certificate"),
            (&*ca, "-----BEGIN%20PRIVATE%20KEY-----secret", "config", "takes the path of a file"),
            ("ours.pem", "missing.pem", "config", "missing.pem"),
            ("127.0.0.1", "localhost", "unavailable", "not valid for name"),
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
async fn calls_are_retryable_while_zklock_reconnects_with_the_wrong_authority() -> Outcome {
    let folder = Folder::create("tls")?;
    let ((ca, key), (other_ca, _)) = (certificate(&folder, "ours")?, certificate(&folder, "other")?);
    let server = Redis::start_with_tls_and(ca.as_ref(), key.as_ref(), &[]).await?;
    let trusted = folder.path().join("trusted.pem");
    let url = format!("rediss://127.0.0.1:{}?ca={}", server.port(), trusted.display());

    std::fs::copy(&other_ca, &trusted)?;
    let locks = at(&url).connect_lazy()?;
    expect_retryable_mistake(&locks).await?;
    std::fs::copy(&ca, &trusted)?;
    locks.mutex("/job").acquire().await?.release().await?;

    // The running store reads the file again when it reconnects.
    std::fs::copy(&other_ca, &trusted)?;
    server.restart().await?;
    expect_retryable_mistake(&locks).await
}

/// Waits until a call fails because of the server's certificate, and checks that it can be retried.
async fn expect_retryable_mistake(locks: &Locks) -> Outcome {
    let has_failed = async || {
        let result = locks.mutex("/job").wait(Duration::from_millis(100)).acquire().await;
        let Err(error) = result else { return false };
        let text = error.to_string();
        let is_mistake = text.contains("UnknownIssuer");
        assert!(!is_mistake || error.is_retryable() && text.contains("cannot connect to"), "{text}");
        is_mistake
    };
    Ok(wait_until(FAILOVER, "the rejection of the certificate", has_failed).await?)
}

#[tokio::test]
async fn a_redirect_in_a_cluster_keeps_tls_and_the_ca_file() -> Outcome {
    let folder = Folder::create("tls")?;
    let (ca, key) = certificate(&folder, "ours")?;
    let cluster = RedisCluster::start_with_tls(&ca, &key).await?;
    let (_, owner) = cluster.locate("{zklock}:")?;
    cluster.nodes[owner].backdate_keys("0", "{zklock}:")?;
    let other = cluster.tls_port((owner + 1) % 3).ok_or("the node has no TLS port")?;
    lock_once(&format!("rediss+cluster://127.0.0.1:{other}?ca={ca}")).await?;
    assert_eq!(cluster.nodes[owner].command("HEXISTS {zklock}:server ticket")?, "1");
    Ok(())
}

#[tokio::test]
async fn prefixes_separate_locks_and_each_needs_only_its_own_rights() -> Outcome {
    let server = Redis::start(&[]).await?;
    let (mut guards, mut stores) = (Vec::new(), Vec::new());
    for prefix in ["", "shop", "shop2", "shop:eu", "zklock", "zklock:places"] {
        let (keys, option) = match prefix {
            "" => ("zklock:".to_owned(), String::new()),
            _ => (format!("{prefix}:zklock:"), format!("?prefix={prefix}")),
        };
        let user = format!("user{}", stores.len());
        let commands = "+@hash +@sortedset +@pubsub +@scripting +@connection +info +time";
        server.command(&format!("ACL SETUSER {user} on >secret ~{keys}* &{keys}* {commands}"))?;
        server.backdate_keys("0", &keys)?;
        let url = format!("redis://{user}:secret@127.0.0.1:{}{option}", server.port());
        let connect = || at(&url).session_timeout(Duration::from_mins(1)).identity(&user);
        let (holder, waiter) = (connect().await?, connect().await?);
        guards.push(soon("a free lock", holder.mutex("/job").acquire()).await?);
        let waiting = tokio::spawn(waiter.mutex("/job").acquire());
        queued(&holder, "/job", 2).await?;
        assert_eq!(server.command(&format!("ZCARD {keys}line"))?, "2");
        assert_eq!(holder.admin().show("/job").await?.holders[0].identity, Some(user));
        stores.push((holder, waiter, waiting));
    }
    for (guard, (_holder, _waiter, waiting)) in guards.into_iter().zip(stores) {
        assert!(guard.is_held() && !waiting.is_finished());
        guard.release().await?;
        soon("the handover", waiting).await??.release().await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_unix_socket_leads_to_the_same_locks_as_the_port() -> Outcome {
    let folder = Folder::create("socket")?;
    let socket = folder.path().join("redis.sock").display().to_string();
    let server = Redis::start(&["--unixsocket", &socket]).await?;
    let by_port = server.new_database();
    server.backdate(&by_port)?;
    server.command("ACL SETUSER shop on >secret ~* &* +@all")?;
    let by_socket = format!("redis+unix://shop:secret@{socket}?db=1");
    let holder = at(&by_socket).session_timeout(Duration::from_mins(1)).await?;
    let guard = holder.mutex("/job").acquire().await?;
    assert!(at(&by_port).await?.mutex("/job").try_acquire().await?.is_none());
    guard.release().await?;
    expect_error(&by_socket.replace("redis.sock", "other.sock"), "unavailable", "other.sock").await
}
