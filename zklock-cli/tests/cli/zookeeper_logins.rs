//! Digest logins and ACLs in a protected chroot, with the steps of docs/operating/secrets.md.

use std::fmt::Write as _;

use tokio::{
    io::{self, AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};
use zklock::{Error, Locks};
use zklock_testkit::{Chroot, Curator, Proxy, ZooKeeper, wait_until};

use crate::support::{DEADLINE, Finished, Running, Site, Store, finish};

const SHOP: &str = "shop:hunter2";
const CRON: &str = "cron:secret";
const JOB: &str = "run /jobs/report --once-per 300d --timeout 1m -- echo ran";

/// A chroot that only some logins may use.
struct Tenant {
    server: &'static ZooKeeper,
    chroot: Chroot,
    site: Site,
}

impl Tenant {
    async fn new(logins: &[&str], options: &str) -> Self {
        let server = ZooKeeper::shared().await.unwrap();
        let chroot = server.chroot("tenant").await.unwrap();
        let mut tenant = Self { server, chroot, site: Site::new(Store::Sqlite).await };
        tenant.set_options(options);
        tenant.set_acl(logins, "", "auth::cdrwa").await;
        tenant
    }

    fn set_options(&mut self, options: &str) {
        self.site.url = format!("{}{options}", self.chroot.url());
    }

    async fn set_acl(&self, logins: &[&str], flag: &str, acl: &str) {
        let mut script = String::new();
        for login in logins {
            writeln!(script, "addauth digest {login}").unwrap();
        }
        write!(script, "setAcl {flag} {} {acl}", self.chroot.path()).unwrap();
        println!("{}", self.server.shell(&script).await.unwrap());
    }

    async fn service(&self, login: &str) -> Result<Locks, Error> {
        let builder = Locks::builder(&self.site.url).auth("digest", login).default_timeout(None);
        builder.connect_timeout(DEADLINE).session_timeout(DEADLINE).default_wait(DEADLINE).await
    }

    async fn zklock(&self, login: &str, args: &str) -> Finished {
        let mut command = self.site.zklock(args);
        command.env("ZKLOCK_ZOOKEEPER_AUTH", login);
        finish(command).await
    }

    async fn doctor(&self, login: &str) -> String {
        self.zklock(login, "doctor").await.expect_code(0).stdout
    }

    /// Returns whether a client without a login is refused when it reads or deletes `node`.
    async fn is_protected(&self, node: &str) -> bool {
        let node = format!("{}{node}", self.chroot.path());
        self.server.node(&node).await.is_err() && self.server.delete_node(&node).await.is_err()
    }
}

#[tokio::test]
async fn a_service_the_command_and_curator_share_a_lock_and_a_stranger_is_refused() {
    let mut tenant = Tenant::new(&[SHOP, CRON, "java:secret"], "").await;
    let service = tenant.service(SHOP).await.unwrap();
    let mut curator = Curator::start(&tenant.chroot, "/job", Some("java:secret")).await.unwrap();
    let queued = async |length| {
        let has_length = async || service.inspect("/job").await.unwrap().len() == length;
        wait_until(DEADLINE, "a longer queue", has_length).await.unwrap();
    };

    let guard = service.mutex("/job").acquire().await.unwrap();
    curator.does("try", "mutex", "busy").await.unwrap();
    let script = "touch ran; echo $ZKLOCK_URL $ZKLOCK_ZOOKEEPER_AUTH; read line; true";
    let mut command = tenant.site.run("--session-timeout 1m", script);
    command.env("ZKLOCK_ZOOKEEPER_AUTH", CRON);
    let mut command = Running::start(command);
    queued(2).await;
    curator.send("acquire", "mutex").await.unwrap();
    queued(3).await;

    for entry in service.inspect("/job").await.unwrap() {
        assert!(tenant.is_protected(&format!("/job/{}", entry.name)).await);
    }
    for options in ["?acl=chroot", ""] {
        tenant.set_options(options);
        finish(tenant.site.run("", "touch ran")).await.expect_code(125).expect_message("refused");
    }
    assert!(!tenant.site.file("ran").exists());

    guard.release().await.unwrap();
    assert_eq!(command.line().await, format!("{} {CRON}", tenant.site.url));
    command.finish().await.expect_code(0);
    curator.says("held").await.unwrap();

    let releasing = async {
        queued(2).await;
        curator.does("release", "mutex", "released").await.unwrap();
    };
    let (guard, ()) = tokio::join!(service.mutex("/job").acquire(), releasing);
    guard.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn the_record_of_a_job_is_as_protected_as_the_chroot() {
    let tenant = Tenant::new(&[SHOP, CRON], "").await;
    assert_eq!(tenant.zklock(SHOP, JOB).await.expect_code(0).stdout.trim(), "ran");

    assert!(tenant.is_protected("/jobs/report/_c_job").await);
    assert_eq!(tenant.zklock(CRON, JOB).await.expect_code(0).stdout, "");
}

#[tokio::test]
async fn an_acl_that_cannot_be_inherited_is_refused_and_each_cure_works() {
    for (acl, obstacle) in [("auth::cdrw", "ADMIN"), ("auth::crwa", "DELETE"), ("auth::cdra", "WRITE")] {
        let mut tenant = Tenant::new(&[SHOP], "").await;
        // The service locks below this node, so it needs no DELETE on the chroot.
        let jobs = format!("addauth digest {SHOP}\ncreate {}/jobs", tenant.chroot.path());
        tenant.server.shell(&jobs).await.unwrap();
        tenant.set_acl(&[SHOP], "", acl).await;

        for cure in ["acl=open", "acl=creator"] {
            tenant.set_options("");
            let refused = tenant.zklock(SHOP, JOB).await.expect_code(125);
            refused.expect_message(obstacle).expect_message(cure);

            tenant.set_options(&format!("?{cure}"));
            tenant.zklock(SHOP, JOB).await.expect_code(0);
        }
    }
}

#[tokio::test]
async fn open_nodes_are_reported_until_they_are_protected() {
    let mut tenant = Tenant::new(&[SHOP], "?acl=open").await;
    tenant.zklock(SHOP, JOB).await.expect_code(0);
    assert!(tenant.doctor(SHOP).await.contains("creates open nodes"));

    tenant.set_options("");
    assert!(tenant.doctor(SHOP).await.contains("any client can change"));

    tenant.set_acl(&[SHOP], "-R", "auth::cdrwa").await;
    let report = tenant.doctor(SHOP).await;
    assert!(!report.contains("acl:"), "{report}");
    assert!(tenant.is_protected("/jobs/report/_c_job").await);
    let second = tenant.zklock(SHOP, JOB).await.expect_code(0);
    assert!(second.stdout.is_empty() && !second.stderr.contains("acl"), "{second:?}");
}

#[tokio::test]
async fn doctor_names_nodes_that_admit_only_their_creator() {
    let tenant = Tenant::new(&[SHOP, CRON], "?acl=creator").await;
    tenant.zklock(SHOP, JOB).await.expect_code(0);
    tenant.zklock(CRON, JOB).await.expect_code(125).expect_message("permission");

    for login in [SHOP, CRON] {
        let report = tenant.doctor(login).await;
        assert!(report.contains("lock out") && report.contains("/jobs"), "{report}");
    }
}

#[tokio::test]
async fn doctor_names_readable_nodes_that_have_kept_an_old_password() {
    const NEW: &str = "shop:new";
    const ACL: &str = "auth::cdrwa,world:anyone:r";
    let tenant = Tenant::new(&[SHOP], "?acl=chroot").await;
    tenant.set_acl(&[SHOP], "", ACL).await;
    tenant.zklock(SHOP, JOB).await.expect_code(0);
    let report = tenant.doctor(SHOP).await;
    assert!(!report.contains("acl:"), "{report}");

    tenant.set_acl(&[SHOP, NEW], "", ACL).await;
    for login in [SHOP, NEW] {
        let report = tenant.doctor(login).await;
        let names_job = |line: &str| line.contains("lock out") && line.contains("/jobs/report");
        assert!(report.lines().any(names_job), "{login}: {report}");
    }

    tenant.set_acl(&[SHOP, NEW], "-R", ACL).await;
    let report = tenant.doctor(NEW).await;
    assert!(!report.contains("acl:"), "{report}");
}

#[tokio::test]
async fn a_masked_acl_and_a_missing_chroot_are_refused() {
    let mut tenant = Tenant::new(&[SHOP], "/missing?acl=chroot").await;
    tenant.zklock(SHOP, JOB).await.expect_code(125).expect_message("does not exist");

    tenant.set_options("?acl=chroot");
    tenant.set_acl(&[SHOP], "", "auth::cdrw").await;
    tenant.zklock(SHOP, JOB).await.expect_code(125).expect_message("ADMIN");
    assert!(tenant.zklock(SHOP, "doctor").await.expect_code(1).stdout.contains("ADMIN"));
    tenant.zklock(SHOP, "ls").await.expect_code(0);
}

/// Every new node carries the ACL, so a full batch would exceed the server's limit for a request.
#[tokio::test]
async fn many_locks_can_be_taken_at_once_with_a_long_acl() {
    let long_name = format!("{}:secret", "a".repeat(20_000));
    let mut tenant = Tenant::new(&[SHOP, &long_name], "").await;
    let proxy = Proxy::start(tenant.server.connect_string()).await.unwrap();
    tenant.site.url = format!("{}?acl=chroot", tenant.chroot.via(proxy.addr()).url());
    let service = tenant.service(SHOP).await.unwrap();
    let connections = proxy.accepted();

    let calls: JoinSet<_> = (0..500)
        .map(|number| {
            let service = service.clone();
            async move { service.mutex(format!("/{number}")).acquire().await.unwrap() }
        })
        .collect();
    calls.join_all().await;
    assert_eq!(proxy.accepted(), connections, "the server has closed the connection");
}

#[tokio::test]
async fn a_digest_password_is_rotated_while_a_lock_is_held() {
    const NEW: &str = "shop:new";
    let tenant = Tenant::new(&[SHOP], "").await;
    tenant.zklock(SHOP, JOB).await.expect_code(0);

    tenant.set_acl(&[SHOP, NEW], "", "auth::cdrwa").await;
    let old = tenant.service(SHOP).await.unwrap();
    tenant.set_acl(&[SHOP, NEW], "-R", "auth::cdrwa").await;

    let guard = old.mutex("/job").acquire().await.unwrap();
    let new = tenant.service(NEW).await.unwrap();
    assert!(new.inspect("/job").await.unwrap()[0].identity.is_some());
    guard.release().await.unwrap();
    let guard = new.mutex("/job").acquire().await.unwrap();

    for flag in ["", "-R"] {
        tenant.set_acl(&[NEW], flag, "auth::cdrwa").await;
    }
    guard.release().await.unwrap();
    assert_eq!(tenant.zklock(NEW, JOB).await.expect_code(0).stdout, "");
    let error = old.mutex("/job").acquire().await.unwrap_err();
    assert!(error.to_string().contains("wrong or outdated"), "{error}");
}

#[tokio::test]
async fn the_digest_on_the_id_of_the_ensemble_is_replaced() {
    const ID: &str = "/_c_zklock_ensemble";
    const NEW: &str = "shop:new";
    let server = ZooKeeper::start().await.unwrap();
    let mut site = Site::new(Store::Sqlite).await;
    let mut run = async |chroot, login| {
        site.url = format!("{}/{chroot}?acl=creator", server.url());
        let mut command = site.run("", "true");
        command.env("ZKLOCK_ZOOKEEPER_AUTH", login);
        finish(command).await.expect_code(0);
    };
    let set_acl = async |logins: &str| {
        server.shell(&format!("{logins}\nsetAcl {ID} auth::cdrwa,world:anyone:cr")).await.unwrap()
    };
    run("old", SHOP).await;
    let id = server.node(ID).await.unwrap().unwrap().data;

    let [old, new] = [SHOP, NEW].map(|login| format!("addauth digest {login}"));
    set_acl(&format!("{old}\n{new}")).await;
    set_acl(&new).await;
    let refusal = set_acl(&old).await;
    assert!(refusal.contains("Insufficient permission"), "{refusal}");

    // A client that could no longer read the root's id would give its chroot another one.
    run("other", CRON).await;
    assert_eq!(server.node(&format!("/other{ID}")).await.unwrap().unwrap().data, id);
}

#[tokio::test]
async fn a_wrong_digest_password_is_named() {
    let mut tenant = Tenant::new(&[SHOP], "").await;
    for options in ["", "?acl=chroot"] {
        tenant.set_options(options);
        for args in [JOB, "ls"] {
            tenant.zklock("shop:wrong", args).await.expect_message("wrong or outdated");
        }
    }
}

#[tokio::test]
async fn a_login_that_is_answered_before_its_session_is_repeated() {
    let mut tenant = Tenant::new(&[SHOP], "").await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    tenant.site.url = tenant.chroot.via(listener.local_addr().unwrap()).url();

    let server = tenant.server;
    tokio::spawn(async move {
        let mut is_first = true;
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, server, std::mem::take(&mut is_first)));
        }
    });

    // `finish` would repeat a command that got no answer.
    let output = tenant.site.zklock("ls").env("ZKLOCK_ZOOKEEPER_AUTH", SHOP).output().await.unwrap();
    Finished::from(output).expect_code(0);
}

/// Forwards a connection. With `swaps`, the first two replies change places, as on a busy Netty server.
async fn relay(client: TcpStream, server: &ZooKeeper, swaps: bool) -> io::Result<()> {
    let (mut requests, mut to_client) = client.into_split();
    let (mut replies, mut to_server) = TcpStream::connect(server.connect_string()).await?.into_split();
    tokio::spawn(async move { io::copy(&mut requests, &mut to_server).await });

    let mut swapped = Vec::new();
    while swaps && swapped.len() < 2 {
        let length = replies.read_u32().await?;
        let mut reply = length.to_be_bytes().to_vec();
        (&mut replies).take(length.into()).read_to_end(&mut reply).await?;
        swapped.insert(0, reply);
    }
    to_client.write_all(&swapped.concat()).await?;
    io::copy(&mut replies, &mut to_client).await.map(drop)
}
