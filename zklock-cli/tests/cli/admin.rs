//! `ls`, `show` and `break`, and the `Admin` of the library behind them.

use serde_json::Value;
use zklock::{EntryKind, Error, Guard, Locks, LostReason};
use zklock_testkit::{MariaDb, Postgres, Redis, wait_until};

use crate::support::{DEADLINE, Running, Site, Store, finish, within_deadline};

on_every_store!(
    ls_and_show_name_the_holder,
    paging_lists_every_lock_exactly_once,
    a_waiting_room_of_an_earlier_release_is_listed_as_an_ordinary_lock,
    g01_break_gives_the_lock_to_the_next_waiter,
    g01_break_does_not_remove_a_later_holder,
    break_removes_one_of_several_readers,
);
on_stores!([postgres = Postgres, mariadb = MariaDb, sqlite = Sqlite]: operator_commands_create_no_tables);
on_stores!([postgres = Postgres, mariadb = MariaDb, redis = Redis]: a_read_only_role_can_list_but_not_break);
on_stores!([sqlite = Sqlite, redis = Redis]: all_waiters_of_a_long_queue_are_counted);

/// Connects as a process with this identity, whose calls have no time limits.
pub(crate) async fn connect(site: &Site, identity: &str) -> Locks {
    let builder = Locks::builder(&site.url).identity(identity).connect_timeout(DEADLINE);
    builder.default_timeout(None).default_wait(None).session_timeout(DEADLINE / 6).await.unwrap()
}

pub(crate) async fn json(site: &Site, args: &str) -> Value {
    let finished = finish(site.zklock(&format!("--json {args}"))).await.expect_code(0);
    serde_json::from_str(&finished.stdout).unwrap()
}

pub(crate) async fn wait_for_waiters(locks: &Locks, path: &str, count: usize) {
    let waits = async || locks.admin().show(path).await.is_ok_and(|lock| lock.waiting == count);
    wait_until(DEADLINE, format!("{count} waiters"), waits).await.unwrap();
}

async fn expect_loss(guard: &Guard) {
    let error = within_deadline(guard.run(std::future::pending::<()>())).await.unwrap_err();
    assert!(matches!(error, Error::Lost { reason: LostReason::NodeGone, .. }), "{error:?}");
}

async fn a_waiting_room_of_an_earlier_release_is_listed_as_an_ordinary_lock(store: Store) {
    let site = Site::new(store).await;
    let locks = connect(&site, "host").await;
    let _room = locks.mutex("/tickets (waiting)").function("sort").acquire().await.unwrap();

    let listed = &json(&site, "ls").await["locks"][0];
    assert!(listed["path"] == "/tickets (waiting)" && listed["holders"][0]["function"] == "sort", "{listed}");
    assert_eq!(json(&site, "show /tickets").await["waiting"], 0);
}

async fn ls_and_show_name_the_holder(store: Store) {
    let site = Site::new(store).await;
    let (first, second) = (connect(&site, "host-a\u{202e}").await, connect(&site, "host-b").await);
    let _held = first.mutex("/orders/1").acquire().await.unwrap();
    let _other = first.mutex("/other").acquire().await.unwrap();
    tokio::spawn(async move { second.mutex("/orders/1").acquire().await });
    wait_for_waiters(&first, "/orders/1", 1).await;

    let page = json(&site, "ls /orders/").await;
    let [lock] = &page["locks"].as_array().unwrap()[..] else { panic!("{page}") };
    assert_eq!(
        (&lock["path"], &lock["waiting"], &page["next"]),
        (&"/orders/1".into(), &1.into(), &Value::Null)
    );
    let holder = &lock["holders"][0];
    assert_eq!((&holder["identity"], &holder["kind"]), (&"host-a\u{202e}".into(), &"exclusive".into()));
    assert!(holder["function"].is_string() && holder["since_ms"].as_u64() > Some(1 << 40), "{holder}");
    assert_eq!(json(&site, "show /orders/1").await["waiters"][0]["identity"], "host-b");

    for args in ["ls", "show /orders/1"] {
        let text = finish(site.zklock(args)).await.expect_code(0).stdout;
        assert!(text.contains(r"host-a\u{202e}") && text.lines().count() == 3, "{text}");
        assert!(text.contains("REQUESTED") && text.contains("s ago"), "{text}");
    }
    assert_eq!(finish(site.zklock("show /orders/2")).await.expect_code(0).stdout, "/orders/2 is free\n");

    let mut watch = Running::start(site.zklock("--json ls /later --watch --interval 50ms"));
    assert!(!watch.line().await.contains("/later"));
    let _later = first.mutex("/later").acquire().await.unwrap();
    within_deadline(async { while !watch.line().await.contains("/later") {} }).await;
}

async fn paging_lists_every_lock_exactly_once(store: Store) {
    let site = Site::new(store).await;
    let locks = connect(&site, "host").await;
    let _guards = check_pages(&locks).await;
    let first = json(&site, "ls /a --limit 2").await;
    assert_eq!((first["locks"].as_array().unwrap().len(), &first["next"]), (2, &"/a-b/c".into()));
    assert_eq!(json(&site, "ls /a --all --from /a-b/c").await["locks"].as_array().unwrap().len(), 7);
}

/// Takes locks whose order as text differs from their order in a tree, and lists them in pages.
async fn check_pages(locks: &Locks) -> Vec<Guard> {
    let paths = ["/a", "/a b", "/a-b/c", "/a.b", "/a/b", "/a/b/c", "/a/it's", "/a0", "/aü", "/b/c/d"];
    let mut guards = Vec::new();
    for path in paths {
        guards.push(locks.mutex(path).acquire().await.unwrap());
    }
    for (prefix, limit) in
        [("", 1000), ("/", 3), ("/a", 1), ("/a/", 2), ("/b/c/d", 1), ("/c", 1), ("/a//", 1)]
    {
        let (mut listed, mut from) = (Vec::new(), None);
        loop {
            let page = locks.admin().list(prefix, from.as_deref(), limit).await.unwrap();
            assert!(page.locks.len() <= limit);
            listed.extend(page.locks.into_iter().map(|lock| lock.path));
            from = page.next;
            if from.is_none() {
                break;
            }
        }
        let expected: Vec<_> = paths.into_iter().filter(|path| path.starts_with(prefix)).collect();
        assert_eq!(listed, expected, "{prefix} in pages of {limit}");
    }
    guards
}

async fn g01_break_gives_the_lock_to_the_next_waiter(store: Store) {
    let site = Site::new(store).await;
    let (first, second) = (connect(&site, "host-a").await, connect(&site, "host-b").await);
    let held = first.mutex("/job").acquire().await.unwrap();
    let other = first.mutex("/other").acquire().await.unwrap();
    let next = tokio::spawn(async move { second.mutex("/job").acquire().await });
    wait_for_waiters(&first, "/job", 1).await;

    let waiter = first.admin().show("/job").await.unwrap().waiters.remove(0);
    assert!(matches!(first.admin().break_lock(&waiter).await, Err(Error::Config { .. })));
    let unconfirmed = finish(site.zklock("break /job")).await.expect_code(2);
    assert!(unconfirmed.stderr.contains("--yes") && held.is_held(), "{unconfirmed:?}");

    assert_eq!(json(&site, "break /job --yes").await["broken"]["identity"], "host-a");
    let next = within_deadline(next).await.unwrap().unwrap();
    expect_loss(&held).await;
    assert!(next.fencing_token() > held.fencing_token());
    drop(held);
    assert_eq!(json(&site, "show /job").await["holders"][0]["identity"], "host-b");
    assert!(next.is_held() && other.is_held());
}

async fn g01_break_does_not_remove_a_later_holder(store: Store) {
    let site = Site::new(store).await;
    let locks = connect(&site, "host").await;
    for (path, fair) in [("/jobs/fair", true), ("/jobs/unfair", false)] {
        let name = check_later_holder(&locks, path, fair).await;
        let _held = locks.mutex(path).fair(fair).acquire().await.unwrap();
        let refused = finish(site.zklock(&format!("break {path} --yes --entry {name}"))).await.expect_code(1);
        assert!(refused.stderr.contains("nothing was changed"), "{refused:?}");
    }
}

/// Breaks a holder that has left, and then the current one. Returns the name of the first.
async fn check_later_holder(locks: &Locks, path: &str, fair: bool) -> String {
    let admin = locks.admin();
    let earlier = locks.mutex(path).fair(fair).acquire().await.unwrap();
    let seen = admin.show(path).await.unwrap().holders.remove(0);
    earlier.release().await.unwrap();
    let later = locks.mutex(path).fair(fair).acquire().await.unwrap();
    assert!(!admin.break_lock(&seen).await.unwrap());
    let current = admin.show(path).await.unwrap().holders.remove(0);
    assert!(later.is_held() && current.name != seen.name);
    assert!(admin.break_lock(&current).await.unwrap());
    assert!(!admin.break_lock(&current).await.unwrap());
    expect_loss(&later).await;
    seen.name
}

async fn break_removes_one_of_several_readers(store: Store) {
    let site = Site::new(store).await;
    let (first, second) = (connect(&site, "host-a").await, connect(&site, "host-b").await);
    let broken = first.read("/job").acquire().await.unwrap();
    let spared = second.read("/job").acquire().await.unwrap();
    finish(site.zklock("break /job --yes")).await.expect_code(2);
    let reader = first.admin().show("/job").await.unwrap().holders.remove(0);
    assert_eq!((reader.kind, reader.identity.as_deref()), (EntryKind::Read, Some("host-a")));
    json(&site, &format!("break /job --yes --entry {}", reader.name)).await;
    expect_loss(&broken).await;
    assert!(spared.is_held());
    spared.release().await.unwrap();
    drop(within_deadline(second.write("/job").acquire()).await.unwrap());
}

#[tokio::test]
async fn locks_in_memory_are_listed_and_broken() {
    let locks = Locks::builder("memory:").default_timeout(None).await.unwrap();
    drop(check_pages(&locks).await);
    check_later_holder(&locks, "/job", true).await;

    let held = locks.mutex("/job").acquire().await.unwrap();
    let waiter = locks.clone();
    let next = tokio::spawn(async move { waiter.mutex("/job").wait(None).acquire().await });
    wait_for_waiters(&locks, "/job", 1).await;
    let holder = locks.admin().show("/job").await.unwrap().holders.remove(0);
    assert!(locks.admin().break_lock(&holder).await.unwrap() && !held.is_held());
    let _next = within_deadline(next).await.unwrap().unwrap();
    drop(held);
    assert_eq!(locks.admin().show("/job").await.unwrap().holders.len(), 1);
}

async fn operator_commands_create_no_tables(store: Store) {
    let site = Site::new(store).await;
    for args in ["ls", "show /job", "break /job --yes", "doctor", "ls"] {
        let finished = finish(site.zklock(args)).await.expect_code(1);
        let said = finished.stdout + &finished.stderr;
        assert!(
            said.contains("lock tables") || said.contains("lock file") || said.contains("tables:"),
            "{said}"
        );
    }
    assert!(!site.file("shop.db").exists() && !site.file("shop.db-locks").exists());
}

/// Creates a role that may only read the lock store of `site`, and returns its address.
pub(crate) async fn read_only_url(store: Store, site: &Site) -> String {
    let (scheme, rest) = site.url.split_once("://").unwrap();
    let server = rest.rsplit('@').next().unwrap();
    let database = server.split_once('/').unwrap().1.split('?').next().unwrap();
    let role = format!("reader_{database}");
    if store == Store::Postgres {
        let sql = format!(
            "CREATE ROLE {role} LOGIN PASSWORD 'x'; GRANT SELECT ON ALL TABLES IN SCHEMA public TO {role}"
        );
        Postgres::shared().await.unwrap().sql(&site.url, &sql).await.unwrap();
    } else if store == Store::MariaDb {
        let sql = format!("CREATE USER {role} IDENTIFIED BY 'x'; GRANT SELECT ON {database}.* TO {role}");
        MariaDb::shared().await.unwrap().sql(&site.url, &sql).await.unwrap();
    } else {
        let command = format!("ACL SETUSER {role} on >x ~zklock:* +@read +@connection");
        Redis::shared().await.unwrap().command(&command).unwrap();
    }
    format!("{scheme}://{role}:x@{server}")
}

async fn a_read_only_role_can_list_but_not_break(store: Store) {
    let site = Site::new(store).await;
    let held = connect(&site, "host").await.mutex("/job").acquire().await.unwrap();
    let url = read_only_url(store, &site).await;
    assert_eq!(json(&site, &format!("ls --url {url}")).await["locks"][0]["holders"][0]["identity"], "host");
    assert_eq!(json(&site, &format!("show /job --url {url}")).await["holders"][0]["identity"], "host");
    let refused = finish(site.zklock(&format!("--json break /job --yes --url {url}"))).await.expect_code(1);
    assert!(refused.stderr.contains(r#""refused""#) && held.is_held(), "{refused:?}");
}

/// A store reads 1000 entries at a time, and Redis has a second member for each reader.
async fn all_waiters_of_a_long_queue_are_counted(store: Store) {
    let site = Site::new(store).await;
    let locks = connect(&site, "host").await;
    let _held = (locks.write("/a").acquire().await.unwrap(), locks.mutex("/b").acquire().await.unwrap());
    let readers = connect(&site, "readers").await;
    for _ in 0..2100 {
        let readers = readers.clone();
        tokio::spawn(async move { readers.read("/a").acquire().await });
    }
    wait_for_waiters(&locks, "/a", 2100).await;
    assert_eq!(locks.admin().show("/a").await.unwrap().waiters.len(), 1000);
    let page = locks.admin().list("/", None, 10).await.unwrap();
    let counts: Vec<_> =
        page.locks.iter().map(|lock| (&*lock.path, lock.holders.len(), lock.waiting)).collect();
    assert_eq!(counts, [("/a", 1, 2100), ("/b", 1, 0)]);
}
