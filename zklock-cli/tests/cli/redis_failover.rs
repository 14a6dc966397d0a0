//! The checks of `doctor` for what a failover of Redis will need.

use zklock_testkit::{Redis, RedisCluster, RedisSentinel, wait_until};

use crate::support::{DEADLINE, Site, Store, finish};

/// Runs `doctor` on `url`, and checks that it fails with a warning of `check` that contains `text`.
async fn expect_warning(site: &Site, url: &str, check: &str, text: &str) {
    let report = finish(site.zklock(&format!("doctor --url {url}"))).await.expect_code(1);
    let start = format!("warning  {check}: ");
    assert!(report.stdout.lines().any(|line| line.starts_with(&start) && line.contains(text)), "{report:?}");
}

#[tokio::test]
async fn doctor_reports_sentinels_and_replicas_that_would_break_a_failover() {
    let (servers, site) = (RedisSentinel::start().await.unwrap(), Site::new(Store::Sqlite).await);
    let ports: Vec<_> = servers.sentinels.iter().map(Redis::port).collect();
    let listing =
        |third: &str| format!("redis+sentinel://127.0.0.1:{},127.0.0.1:{}{third}/locks", ports[0], ports[1]);
    expect_warning(&site, &listing(""), "sentinels", "lists 2 of 3 sentinels").await;
    expect_warning(&site, &listing(&format!(",localhost:{}", ports[0])), "sentinels", "the same server")
        .await;

    let other = Redis::start(&[]).await.unwrap();
    let monitor = format!("sentinel monitor locks 127.0.0.1 {} 2", other.port());
    let stale = Redis::start_sentinel("port", &monitor).await.unwrap();
    let url = listing(&format!(",127.0.0.1:{}", stale.port()));
    expect_warning(&site, &url, "sentinels", &format!("names 127.0.0.1:{}", other.port())).await;
    stale.kill().unwrap();
    expect_warning(&site, &url, "sentinels", &format!("127.0.0.1:{}", stale.port())).await;

    // Only the primary has this user. The second time, the sentinels do not list the replicas.
    servers.primary.command("ACL SETUSER shop on >secret ~* &* +@all").unwrap();
    for rights in ["+@all", "-sentinel|replicas"] {
        for sentinel in &servers.sentinels {
            sentinel.command(&format!("ACL SETUSER default {rights}")).unwrap();
        }
        expect_warning(&site, &servers.url().replace("//", "//shop:secret@"), "replicas", "WRONGPASS").await;
    }
}

#[tokio::test]
async fn doctor_reports_a_cluster_replica_that_fails_the_tls_check() {
    let (mut cluster, site) = (RedisCluster::start_with_tls().await.unwrap(), Site::new(Store::Sqlite).await);
    let (_, owner) = cluster.locate("{zklock}:").unwrap();
    cluster.add_replica(owner).await.unwrap();
    // A cluster lists a replica only after it has replicated something.
    let (primary, port) = (&cluster.nodes[owner], cluster.nodes[3].port());
    primary.backdate_keys("0", "{zklock}:").unwrap();
    primary.wait_for("CLUSTER SLOTS", &format!("\n{port}\n")).await.unwrap();

    let files = cluster.certificates.as_ref().unwrap();
    let [ca, certificate, key] = ["ca.pem", "client.pem", "client.key"].map(|name| files.file(name));
    let url = format!(
        "rediss+cluster://localhost:{}?ca={ca}&tls_cert={certificate}&tls_key={key}",
        primary.tls_port()
    );
    expect_warning(&site, &url, "replicas", "`tls_name`").await;
    let report = finish(site.zklock(&format!("doctor --url {url}&tls_name=localhost"))).await.expect_code(0);
    assert!(
        report.stdout.contains("can be reached") && report.stdout.contains("fewer than three"),
        "{report:?}"
    );
}

#[tokio::test]
async fn doctor_reports_sentinels_that_reject_each_other() {
    let servers = RedisSentinel::start().await.unwrap();
    let site = Site::new(Store::Sqlite).await;
    let url = format!("{}?sentinel_user=shop&sentinel_password=secret", servers.new_store().unwrap());
    let on_all = |command| {
        for sentinel in &servers.sentinels {
            sentinel.command(command).unwrap();
        }
    };

    // A user who may not ask for the quorum gets only a note.
    on_all("ACL SETUSER shop on >secret +sentinel|get-master-addr-by-name +sentinel|master");
    let report = finish(site.zklock(&format!("doctor --url {url}"))).await.expect_code(0).stdout;
    assert!(report.contains("quorum: not checked"), "{report}");

    on_all("ACL SETUSER shop +sentinel|ckquorum");
    on_all("ACL SETUSER default -ping");
    servers.detect_failures().unwrap();
    let is_reported = async || {
        finish(site.zklock(&format!("doctor --url {url}"))).await.stdout.contains("warning  quorum: ")
    };
    wait_until(DEADLINE, "a warning about the quorum", is_reported).await.unwrap();
}

#[tokio::test]
async fn the_acl_of_the_manual_lets_doctor_check_a_cluster() {
    let cluster = RedisCluster::start().await.unwrap();
    let mut site = Site::new(Store::Sqlite).await;
    site.url = cluster.new_store().unwrap().replace("//", "//shop:secret@");
    let (_, prefix) = site.url.split_once("prefix=").unwrap();

    let page = include_str!("../../../docs/stores/redis.md");
    let rules = |start| page.split('`').find(|code| code.starts_with(start)).unwrap();
    let service = rules("~zklock:* &zklock:*").replace("zklock:", &format!("{{{prefix}:zklock}}:"));
    let doctor = rules("+cluster");
    for node in &cluster.nodes {
        node.command(&format!("ACL SETUSER shop on >secret {service} {doctor}")).unwrap();
    }

    let report = finish(site.zklock("doctor")).await.expect_code(0).stdout;
    assert!(report.lines().all(|line| line.starts_with("ok")), "{report}");
}
