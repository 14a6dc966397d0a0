//! Where zklock may create its tables, and who has rights on them.

use tokio::{process::Command, task::JoinSet};
use zklock::{
    Error, Locks,
    sqlx::{self, AssertSqlSafe, PgConnection, PgPool, postgres::PgPoolOptions},
    zk_lock,
};
use zklock_fixtures::{until, with_long_limits};
use zklock_testkit::{Pgpool, Postgres};

use super::{Outcome, database, name_of, touch};

const TABLES: &str = "SELECT string_agg(DISTINCT schemaname, ' ' ORDER BY schemaname) FROM pg_tables WHERE tablename ~ '^zklock_'";

#[zk_lock(path = "/payments", once(name = "pay", key = "{key}"), locks = locks, transactional)]
async fn pay(locks: &Locks, key: u32, #[tx] tx: &mut PgConnection) -> Outcome<i64> {
    Ok(sqlx::query_scalar("SELECT txid_current()").fetch_one(tx).await?)
}

fn assert_second_table<T: std::fmt::Debug>(result: Outcome<T>) {
    let error = result.unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(Error::Config { .. })), "{error}");
    assert!(error.to_string().contains("would share neither locks nor `once` keys"), "{error}");
}

async fn connect(store: &str, url: &str) -> Outcome<Locks> {
    Ok(with_long_limits(store).pool(PgPool::connect(url).await?).await?)
}

/// Creates a role with a schema of the same name, and returns that name and the role's URL.
async fn role_with_schema(server: &Postgres, url: &str, suffix: &str) -> Outcome<(String, String)> {
    let role = format!("{}_{suffix}", name_of(url));
    server.sql(url, &format!("CREATE ROLE {role} LOGIN; CREATE SCHEMA AUTHORIZATION {role}")).await?;
    let url = url.replace("postgres@", &format!("{role}@"));
    Ok((role, url))
}

#[tokio::test]
async fn g14_a_second_role_is_refused_and_each_cure_works() -> Outcome {
    let (server, url) = database().await?;
    let (web, web_url) = role_with_schema(server, &url, "web").await?;
    let (worker, worker_url) = role_with_schema(server, &url, "worker").await?;
    let (_, mail_url) = role_with_schema(server, &url, "mail").await?;
    let first = pay(&connect(&web_url, &web_url).await?, 1).await?;

    assert_second_table(connect(&worker_url, &worker_url).await);
    assert_second_table(pay(&connect("memory:", &worker_url).await?, 1).await);
    assert_eq!(server.sql(&url, TABLES).await?, web);

    let grants = format!(
        "GRANT USAGE ON SCHEMA {web} TO {worker}; GRANT ALL ON ALL TABLES IN SCHEMA {web} TO {worker}; \
         GRANT USAGE ON ALL SEQUENCES IN SCHEMA {web} TO {worker}"
    );
    server.sql(&url, &grants).await?;
    let shared = format!("{worker_url}?options=-c%20search_path={worker},{web}");
    assert_eq!(pay(&connect(&shared, &shared).await?, 1).await?, first);

    let fixed = format!("{worker_url}?options=-c%20search_path={worker}");
    assert_ne!(pay(&connect(&fixed, &fixed).await?, 1).await?, first);

    server.sql(&mail_url, &migration()).await?;
    assert_ne!(pay(&connect(&mail_url, &mail_url).await?, 1).await?, first);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g14_roles_that_start_at_once_create_one_set_of_tables() -> Outcome {
    for has_lock_tables in [true, false] {
        let (server, url) = database().await?;
        let roles = [role_with_schema(server, &url, "a").await?, role_with_schema(server, &url, "b").await?];

        let mut starts = JoinSet::new();
        for (id, (role, url)) in (0..12).zip(roles.iter().cycle().cloned()) {
            starts.spawn(async move {
                let store = if has_lock_tables { &url } else { "memory:" };
                let pool = PgPoolOptions::new().max_connections(1).connect(&url).await?;
                let locks = with_long_limits(store).pool(pool).await?;
                Box::pin(touch(&locks, id)).await.map(|()| role)
            });
        }

        let (started, refused): (Vec<_>, Vec<_>) =
            starts.join_all().await.into_iter().partition(Result::is_ok);
        let schemas = server.sql(&url, TABLES).await?;
        assert_eq!(started.into_iter().collect::<Outcome<Vec<_>>>()?, [schemas.as_str(); 6], "{refused:?}");
        refused.into_iter().for_each(assert_second_table);
    }
    Ok(())
}

/// If another role has its own schema, a service that starts creates `zklock_once` together with the lock tables.
#[tokio::test]
async fn g14_new_lock_tables_of_a_running_service_come_without_a_table_of_records() -> Outcome {
    let (server, url) = database().await?;
    role_with_schema(server, &url, "other").await?;
    let locks = connect(&url, &url).await?;
    pay(&locks, 1).await?;

    // The statement can lose a deadlock against a heartbeat.
    let reset = "DROP SCHEMA public CASCADE; CREATE SCHEMA public";
    until("the reset", async || server.sql(&url, reset).await.is_ok()).await.unwrap();
    until("new lock tables", async || locks.mutex("/a").acquire().await.is_ok()).await.unwrap();

    let error = pay(&locks, 1).await.unwrap_err();
    assert!(error.to_string().contains("has vanished"), "{error}");
    Ok(())
}

tokio::task_local! {
    static TENANT: &'static str;
}

/// Returns a pool whose hooks select the schema of the current request, or `default` outside a request.
fn pool_with_hooks(url: &str, default: &'static str) -> Outcome<PgPool> {
    async fn select(connection: &mut PgConnection, default: &'static str) -> sqlx::Result<bool> {
        let set = format!("SET search_path = {}", TENANT.try_with(|tenant| *tenant).unwrap_or(default));
        sqlx::raw_sql(AssertSqlSafe(set)).execute(connection).await.map(|_| true)
    }
    let options = PgPoolOptions::new()
        .after_connect(move |connection, _| {
            Box::pin(async move { select(connection, default).await.map(drop) })
        })
        .before_acquire(move |connection, _| Box::pin(select(connection, default)));
    Ok(options.connect_lazy(url)?)
}

#[tokio::test]
async fn g14_a_tenants_request_creates_no_second_table_in_any_spelling() -> Outcome {
    let (server, url) = database().await?;
    server.sql(&url, "CREATE SCHEMA acme; CREATE SCHEMA bolt").await?;
    let instance =
        async || Outcome::Ok(with_long_limits("memory:").pool(pool_with_hooks(&url, "public")?).await?);
    TENANT.scope("acme", pay(&instance().await?, 1)).await?;

    let locks = instance().await?;
    let request = async {
        assert_second_table(pay(&locks, 1).await);
        let inner_calls = async |tx: &mut PgConnection| {
            let body = async |_: &mut PgConnection| anyhow::Ok(());
            assert_second_table(locks.mutex("/a").transaction_on(&mut *tx, body).await);
            assert_second_table(locks.mutex("/a").until_commit(tx).await.map_err(Into::into));
            Outcome::Ok(())
        };
        locks.transaction(inner_calls).await
    };
    TENANT.scope("bolt", Box::pin(request)).await?;
    assert_eq!(server.sql(&url, TABLES).await?, "acme");
    Ok(())
}

#[tokio::test]
async fn g14_a_pool_that_has_kept_one_tenants_table_refuses_the_keys_of_another() -> Outcome {
    let (server, url) = database().await?;
    let tables =
        [zklock::fence_table_sql::<sqlx::Postgres>(), zklock::once_table_sql::<sqlx::Postgres>()].join("; ");
    for tenant in ["acme", "bolt"] {
        server.sql(&url, &format!("CREATE SCHEMA {tenant}; SET search_path = {tenant}; {tables}")).await?;
    }
    let instance =
        async |default| Outcome::Ok(with_long_limits("memory:").pool(pool_with_hooks(&url, default)?).await?);
    let first = TENANT.scope("acme", pay(&instance("public").await?, 1)).await?;

    let locks = instance("public").await?;
    TENANT.scope("bolt", pay(&locks, 2)).await?;
    for _ in 0..2 {
        let error = TENANT.scope("acme", pay(&locks, 1)).await.unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(Error::Config { .. })), "{error}");
        assert!(error.to_string().contains("bolt.zklock_once"), "{error}");
    }

    // This pool uses the table that its hook selects outside a request.
    let locks = instance("acme").await?;
    pay(&locks, 3).await?;
    assert_eq!(TENANT.scope("bolt", pay(&locks, 1)).await?, first);
    Ok(())
}

#[tokio::test]
async fn a_hook_that_fixes_the_schema_allows_a_second_set() -> Outcome {
    let (server, url) = database().await?;
    server.sql(&url, "CREATE SCHEMA shop; CREATE SCHEMA \"My $zklock$ app\"").await?;
    let shop = format!("{url}?options=-c%20search_path=shop");
    pay(&connect(&shop, &shop).await?, 1).await?;

    let locks = Locks::database(pool_with_hooks(&url, "\"My $zklock$ app\"")?).default_timeout(None).await?;
    pay(&locks, 1).await?;
    assert_eq!(server.sql(&url, TABLES).await?, "My $zklock$ app shop");
    Ok(())
}

fn migration() -> String {
    let locks = zklock::lock_tables_sql::<sqlx::Postgres>();
    format!(
        "{locks} {}; {}",
        zklock::fence_table_sql::<sqlx::Postgres>(),
        zklock::once_table_sql::<sqlx::Postgres>()
    )
}

#[tokio::test]
async fn a_public_api_has_no_rights_on_new_tables() -> Outcome {
    const GRANTED: &str = "SELECT count(DISTINCT relname) FROM pg_class, aclexplode(relacl) \
        WHERE relname ~ '^zklock_' AND grantee <> relowner";

    for creator in ["migration", "transactional", "until_commit"] {
        let (server, url) = database().await?;
        let api = format!("\"{} API\"", name_of(&url));
        let defaults = format!(
            "CREATE ROLE {api}; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO {api}, PUBLIC; \
             ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT ALL ON SEQUENCES TO {api}"
        );
        server.sql(&url, &defaults).await?;

        if creator == "migration" {
            server.sql(&url, &migration()).await?;
        }
        let locks = connect(&url, &url).await?;
        if creator == "until_commit" {
            let mut tx = PgPool::connect(&url).await?.begin().await?;
            locks.mutex("/a").until_commit(&mut tx).await?;
            tx.commit().await?;
        }
        pay(&locks, 1).await?;
        assert_eq!(server.sql(&url, GRANTED).await?, "0", "{creator}");

        // A repeated migration keeps the grants of existing tables.
        server.sql(&url, &format!("GRANT SELECT ON zklock_line, zklock_fence, zklock_once TO {api}")).await?;
        server.sql(&url, &migration()).await?;
        assert_eq!(server.sql(&url, GRANTED).await?, "3", "{creator}");
    }
    Ok(())
}

#[tokio::test]
async fn only_logins_that_just_read_keep_their_default_privileges() -> Outcome {
    const GRANTED: &str = "SELECT string_agg(DISTINCT substring(grantee::regrole::text FROM '[a-z]*$') || ' ' \
        || privilege_type, ', ') FROM pg_class, aclexplode(relacl) WHERE relname ~ '^zklock_' AND grantee <> relowner";

    for creator in ["migration", "transactional", "until_commit"] {
        let (server, url) = database().await?;
        let name = name_of(&url);
        // The gateway can switch to the anonymous role, as PostgREST does, and the owner inherits its rights.
        let defaults = format!(
            "CREATE ROLE {name}_backup LOGIN; CREATE ROLE {name}_writer LOGIN; \
             CREATE ROLE {name}_group; CREATE ROLE {name}_member LOGIN IN ROLE {name}_group; \
             CREATE ROLE {name}_anonymous; CREATE ROLE {name}_gateway LOGIN NOINHERIT IN ROLE {name}_anonymous; \
             CREATE ROLE {name}_owner LOGIN IN ROLE {name}_anonymous; GRANT CREATE ON SCHEMA public TO {name}_owner; \
             SET ROLE {name}_owner; \
             ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO {name}_backup, {name}_group, {name}_anonymous, PUBLIC; \
             ALTER DEFAULT PRIVILEGES GRANT SELECT, INSERT ON TABLES TO {name}_writer; \
             ALTER DEFAULT PRIVILEGES GRANT SELECT, USAGE ON SEQUENCES TO {name}_backup, {name}_group, {name}_writer"
        );
        server.sql(&url, &defaults).await?;
        let url_of = |role: &str| url.replace("postgres@", &format!("{name}_{role}@"));
        let owner = url_of("owner");

        if creator == "migration" {
            server.sql(&owner, &migration()).await?;
        }
        let locks = connect(&owner, &owner).await?;
        if creator == "until_commit" {
            let mut tx = PgPool::connect(&owner).await?.begin().await?;
            locks.mutex("/a").until_commit(&mut tx).await?;
            tx.commit().await?;
        }
        pay(&locks, 1).await?;

        assert_eq!(server.sql(&url, GRANTED).await?, "backup SELECT, group SELECT", "{creator}");
        for role in ["backup", "member"] {
            let dump = Command::new("pg_dump").arg(url_of(role)).output().await?;
            assert!(dump.status.success(), "{creator}: {}", String::from_utf8_lossy(&dump.stderr));
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_repeated_migration_locks_no_table_and_restores_a_missing_index() -> Outcome {
    const INDEXES: &str = "SELECT count(*) FROM pg_indexes WHERE indexname = 'zklock_once_expires_at'";

    let (server, url) = database().await?;
    let functions = [zklock::begin_function_sql(), zklock::until_commit_function_sql()].join("; ");
    let script = format!("SET lock_timeout = '5s'; {}; {functions}", migration());
    server.sql(&url, &script).await?;
    assert_eq!(server.sql(&url, INDEXES).await?, "1");

    // This mode conflicts with every lock that the script could ask for.
    let mut other = PgPool::connect(&url).await?.begin().await?;
    let tables =
        server.sql(&url, "SELECT string_agg(tablename, ', ') FROM pg_tables WHERE tablename ~ '^zklock_'");
    let lock = format!("LOCK TABLE {} IN ACCESS EXCLUSIVE MODE", tables.await?);
    sqlx::raw_sql(AssertSqlSafe(lock)).execute(&mut *other).await?;
    server.sql(&url, &script).await?;
    other.rollback().await?;

    server.sql(&url, &format!("DROP INDEX zklock_once_expires_at; {script}")).await?;
    assert_eq!(server.sql(&url, INDEXES).await?, "1");
    Ok(())
}

#[tokio::test]
async fn the_first_call_works_behind_pgpool_with_a_standby_that_lags() -> Outcome {
    let primary = Postgres::start().await?;
    let standby = Postgres::builder().standby_of(&primary.url()).setting("recovery_min_apply_delay", "1h");
    let standby = standby.start().await?;
    let pgpool = Pgpool::with_standby(&primary, &standby).await?;

    let first_call = async {
        let locks = connect(&pgpool.url(), &pgpool.url()).await?;
        let result = touch(&locks, 1).await;
        locks.close().await;
        result
    };
    let result = first_call.await;
    pgpool.stop().await?;
    result
}
