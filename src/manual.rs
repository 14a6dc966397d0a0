//! The manual. Read the [tutorial](start::tutorial), [the forms of lock](start::locks), [the shop](start::shop) and
//! [running in production](operating::checklist). The other pages are for looking things up.
//!
//! These modules exist only in the documentation. They show the pages of the `docs` folder, which
//! also has pages for maintainers in `docs/internals`.

#![allow(rustdoc::redundant_explicit_links, reason = "the pages are also read as plain Markdown")]

/// Declares one module for each page. The examples of the pages are doctests, which need the
/// feature `postgres` and the features in brackets. The doctests read the files directly, so that a
/// failure names the page and the line.
macro_rules! pages {
    ($($module:ident: $page:literal $([$($feature:literal),+])?,)*) => {$(
        #[cfg_attr(not(doctest), doc = zklock_macros::manual_page!($page))]
        #[cfg_attr(
            all(doctest, feature = "postgres" $($(, feature = $feature)+)?),
            doc = include_str!(concat!("../docs/", $page))
        )]
        pub mod $module {}
    )*};
}

/// Build and test a first service, or port one from Java.
pub mod start {
    pages! {
        tutorial: "start/tutorial.md" ["axum"],
        locks: "start/locks.md",
        shop: "start/shop.md" ["axum", "cron"],
        spring: "start/spring.md" ["mysql"],
    }
}

/// How zklock works, what it promises, and which store to choose.
pub mod concepts {
    pages! {
        how_it_works: "concepts/how-it-works.md",
        promises: "concepts/promises.md",
        choosing_a_store: "concepts/choosing-a-store.md",
    }
}

/// One page for each kind of task.
pub mod guides {
    pages! {
        transactions: "guides/transactions.md",
        once: "guides/once.md",
        retries: "guides/retries.md",
        nested_locks: "guides/nested-locks.md" ["mysql"],
        jobs: "guides/jobs.md",
        other_locks: "guides/other-locks.md",
        integrations: "guides/integrations.md" ["_all-tests", "sea-orm", "diesel-2", "diesel-async-0_10"],
        testing: "guides/testing.md",
        tenants: "guides/tenants.md",
        moving: "guides/moving.md",
    }
}

/// The setup, privileges, TLS and failures of each store.
pub mod stores {
    pages! {
        postgres: "stores/postgres.md",
        mysql: "stores/mysql.md" ["mysql"],
        sqlite: "stores/sqlite.md",
        redis: "stores/redis.md",
        zookeeper: "stores/zookeeper.md",
    }
}

/// Deploying, monitoring and repairing a service.
pub mod operating {
    pages! {
        checklist: "operating/checklist.md",
        migrations: "operating/migrations.md",
        monitoring: "operating/monitoring.md" ["metrics"],
        runbook: "operating/runbook.md",
        recovery: "operating/recovery.md",
        secrets: "operating/secrets.md",
    }

    /// Upgrading from 0.2 or 0.1.
    ///
    /// **Stop all instances of 0.2 or 0.1 before you start 0.4.** `git show f7bdb16:CHANGELOG.md` has the steps that bring
    /// your code to 0.3, and today's changelog has the rest.
    ///
    /// # From 0.2
    ///
    /// Take these two steps even if you already run 0.3, unless you have done so:
    ///
    /// - On PostgreSQL, check your backups. 0.2 revoked a read-only role's default privileges on its new tables, which makes
    ///   that role's `pg_dump` fail. Run `zklock doctor`, and then the GRANT that it prints.
    /// - On ZooKeeper, close each fence table's list of owners, or an idle service can get `ForeignFence`. Check the
    ///   instances' chroots with `zklock doctor`. Then run `zklock adopt --url "$STORE" --database "$DATABASE"`. Other
    ///   services on that database get `ForeignFence` until you repeat that command with their addresses and `--add`.
    ///
    /// # From 0.1
    ///
    /// Also follow the steps for 0.2. The Git history has further ones:
    ///
    /// ```sh
    /// git show cf3775b:CHANGELOG.md                        # for your code
    /// git -C docs show d339b5d:./operating/upgrading.md    # from a release before 0.1.12
    /// ```
    ///
    /// These steps concern the stored data:
    ///
    /// - **Follow the compiler's error for each `once = ".."`, or stored keys run again.** The `scope` and the `name` that it
    ///   describes select the old records, so keep both while a client may repeat a stored key. With `scope = path`, the
    ///   keys belong to the locked path, so changing that path forgets them.
    /// - If one function has several stored names, update `function_name` in `zklock_once` to one of them. A repeat must
    ///   lock one of its first call's paths.
    /// - If connecting fails for a missing `zklock_permits` or privilege, run the SQL in the error. `once` needs UPDATE on
    ///   `zklock_once`.
    /// - If `zklock doctor --database` reports `foreign-fence`, run `zklock adopt`.
    /// - On PostgreSQL with `migrate(false)` or a restricted role, first run the SQL of
    ///   `zklock schema postgres --tables function`, without splitting it at semicolons. If several schemas have zklock's
    ///   tables, use one `search_path`, or fix a separate service's to one schema.
    /// - PostgreSQL tables from 0.1 keep the rights that default privileges gave them. A public API, as on Supabase, can
    ///   then read stored results and delete keys. `zklock doctor` lists those roles, so revoke their rights on all
    ///   `zklock_*` objects.
    /// - On Redis, job records need a replica or `appendonly yes`.
    /// - On SQLite, mount the database's folder. The first job creates `zklock_database`, so keep that table and take a new
    ///   backup.
    /// - New ZooKeeper nodes get a protected chroot's ACL. If connecting fails, grant the permission that the error names,
    ///   or add `acl=open` to the address.
    pub mod old_releases {}

    /// Moving the locks to another store without downtime.
    ///
    /// An intermediate release can take each lock in both stores, unless you are leaving `memory:` or returning to an
    /// earlier store. **That release is `unfenced`, so a holder that has lost its lock can still commit.**
    ///
    /// ```no_run
    /// # #[cfg(feature = "postgres")]
    /// # mod example {
    /// use zklock::{Locks, sqlx::PgConnection, zk_lock};
    ///
    /// struct Shop { old: Locks, new: Locks }
    ///
    /// impl Shop {
    ///     #[zk_lock(path = "/orders/{id}", locks = self.old, transactional(unfenced, isolation = "read committed"))]
    ///     async fn pay_under_both(&self, id: i64, #[tx] tx: &mut PgConnection) -> anyhow::Result<()> {
    ///         self.pay(id, tx).await
    ///     }
    ///
    ///     #[zk_lock(path = "/orders/{id}", locks = self.new, transactional(unfenced))]
    ///     async fn pay(&self, id: i64, #[tx(join)] tx: &mut PgConnection) -> anyhow::Result<()> {
    ///         Ok(()) // the original body
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// Leave `once` on the inner function. The outer one needs READ COMMITTED, and its `timeout` must also cover the inner
    /// wait.
    ///
    /// 1. Deploy the intermediate release to all instances.
    /// 2. For each database, run `zklock adopt --url "$NEW_STORE" --database "$ZKLOCK_DATABASE_URL"`.
    /// 3. Deploy a release that takes only the new lock, without `unfenced`.
    /// 4. Reset the tokens that other systems have saved, and shut the old store down.
    pub mod two_stores {}
}

/// The attribute, the settings, the errors, the command, the limits and the performance.
pub mod reference {
    pages! {
        attribute: "reference/attribute.md",
        settings: "reference/settings.md",
        errors: "reference/errors.md",
        command: "reference/command.md",
        limits: "reference/limits.md",
        performance: "reference/performance.md",
    }
}
