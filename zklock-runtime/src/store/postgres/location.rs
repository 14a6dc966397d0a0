//! Finds the lock tables, checks the privileges on them, and creates those that are missing.
//!
//! An `after_connect` hook can change where the pool's connections look for tables, by setting a
//! role or a `search_path`. Processes that connect by URL, such as `zklock run`, do not run that hook,
//! but must share the locks. The hook is therefore used only if a connection without it finds no usable
//! tables. New tables are created in the hook's schema only if a connection without the hook may not
//! create them.

use std::time::Duration;

use serde::Deserialize;
use sqlx::{AssertSqlSafe, Connection as _, Row, postgres::PgRow, raw_sql};
use tokio::time::timeout;

use super::{
    Postgres, TABLES,
    connection::Connection,
    new_tables::{check_single, is_fixed_to, refusal},
    statements::{self, BEGIN_READ},
};
use crate::{
    boxed::boxed,
    error::{
        Cause, Error,
        code::{code, pg},
    },
    observe::log,
    store::{
        queue::server::{Connecting, Purpose, Server},
        sql::{
            tls::{UNENCRYPTED, lacks_tls},
            warn_about_writers,
        },
    },
};

const INVENTORY: &str = include_str!("inventory.sql").trim_ascii_end();

/// Selects the fields of [`Place`].
const PLACE: &str = "SELECT format('SET LOCAL ROLE %I; SET LOCAL search_path = %s; ', current_user, coalesce(\
     (SELECT string_agg(quote_ident(name), ', ' ORDER BY nth) FROM unnest(current_schemas(false)) \
     WITH ORDINALITY path(name, nth)), quote_literal(''))), \
     (SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = to_regclass('zklock_server')), \
     current_setting('search_path'); ";

/// The time limit for a connection that is opened only to decide whether to log a warning.
const WARNING_TIMEOUT: Duration = Duration::from_millis(500);

/// Where the first connection of this process found the lock tables. Later connections use the same
/// tables. If processes switched to other tables one by one, two of them could hold the same lock.
#[derive(Debug)]
pub(super) enum Choice {
    /// The tables that a connection finds with its default role and search path.
    Login,
    /// The tables in this quoted schema, accessed with the role that the pool's hook sets.
    Hook { schema: String },
}

/// Where a connection looks for tables.
struct Place {
    /// The commands that give a transaction on any other connection the same role and search path.
    settings: String,
    /// The schema in which the connection finds `zklock_server`.
    schema: Option<String>,
    /// The setting as it was written, whereas `settings` names only the schemas that exist.
    search_path: String,
}

impl Place {
    fn read(rows: &[PgRow]) -> sqlx::Result<Self> {
        let row = rows.last().ok_or(sqlx::Error::RowNotFound)?;
        Ok(Self { settings: row.try_get(0)?, schema: row.try_get(1)?, search_path: row.try_get(2)? })
    }
}

/// What a connection has found out about the lock tables and the server. The fields are the columns of
/// `inventory.sql`.
#[derive(Default, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the fields are independent columns of one query")]
pub(super) struct Inventory {
    /// The quoted schema of the lock tables, or `None` if none of them exists.
    schema: Option<String>,
    missing: Vec<String>,
    /// Whether the role could acquire and release a mutex. Such a role may have stored locks and job records
    /// in these tables, so it must not move to other tables, even if it lacks further privileges.
    may_lock: bool,
    /// The SQL that grants every missing privilege, if the role lacks one on the lock tables.
    grants: Option<String>,
    /// The commands for which row security hides all rows of `zklock_line` from this role.
    without_policy: Option<String>,
    pub(super) may_notify: bool,
    may_create: bool,
    /// The quoted schema in which new tables would be created.
    first_schema: Option<String>,
    search_path: String,
    /// Whether `zklock_server` has its primary key. A missing key suggests that a dump is being
    /// restored, because a restore adds the keys last.
    pub(super) has_index: bool,
    /// The other schemas that have lock tables.
    other_schemas: Option<String>,
    /// An installed extension that lets several servers accept writes.
    cluster_extension: Option<String>,
    pub(super) is_standby: bool,
    offers_tls: bool,
    pub(super) is_read_only_by_default: bool,
    pub(super) has_transaction_timeout: bool,
}

impl Inventory {
    /// Returns whether the search path is fixed to the schema of new tables, which allows a second set of them.
    fn is_fixed(&self) -> bool {
        self.first_schema.as_ref().is_some_and(|schema| is_fixed_to(&self.search_path, schema))
    }

    /// Returns the error for creating the lock tables, if they would be a second set.
    fn second_set(&self) -> Option<Error> {
        if self.schema.is_some() || self.is_fixed() {
            return None;
        }
        let reason = refusal("zklock_server", self.first_schema.as_ref()?, self.other_schemas.as_ref()?);
        Some(Error::config(reason))
    }
}

impl Connection {
    /// Returns the lock tables that this connection uses.
    pub(super) fn choice(&self) -> Choice {
        match &self.inventory.schema {
            Some(schema) if !self.place.is_empty() => Choice::Hook { schema: schema.clone() },
            _ => Choice::Login,
        }
    }

    async fn take_inventory(&mut self) -> sqlx::Result<()> {
        let text = format!("{BEGIN_READ}SELECT row_to_json(inventory)::text FROM ({INVENTORY}) inventory; ");
        let row = self.run(text).await?.pop().ok_or(sqlx::Error::RowNotFound)?;
        self.inventory = serde_json::from_str(row.try_get(0)?).map_err(sqlx::Error::decode)?;
        Ok(())
    }
}

impl Postgres {
    /// Chooses the role and search path with which a new connection finds the lock tables, or
    /// creates them if they are missing. The settings of the pool's `after_connect` hook are used
    /// only if the connection's defaults do not lead to usable tables.
    pub(super) async fn locate(&self, connection: &mut Connection) -> sqlx::Result<()> {
        match self.choice.get() {
            None => self.choose(connection).await,
            Some(Choice::Login) => boxed(connection.take_inventory()).await,
            Some(Choice::Hook { schema }) => {
                connection.place =
                    boxed(self.place_of_pool()).await?.map_or_default(|of_pool| of_pool.settings);
                boxed(connection.take_inventory()).await?;
                if connection.inventory.schema.as_ref() != Some(schema) {
                    connection.place = format!("{}SET LOCAL search_path = {schema}; ", connection.place);
                    boxed(connection.take_inventory()).await?;
                }
                Ok(())
            }
        }
    }

    async fn choose(&self, connection: &mut Connection) -> sqlx::Result<()> {
        boxed(connection.take_inventory()).await?;
        if connection.inventory.schema.is_some() && connection.inventory.may_lock {
            return Ok(());
        }

        let Some(of_pool) = boxed(self.place_of_pool()).await? else { return Ok(()) };
        if of_pool.settings == Place::read(&connection.run(format!("{BEGIN_READ}{PLACE}")).await?)?.settings {
            connection.inventory.search_path = of_pool.search_path;
            return Ok(());
        }

        let of_login = std::mem::take(&mut connection.inventory);
        connection.place = of_pool.settings;
        boxed(connection.take_inventory()).await?;
        connection.inventory.search_path = of_pool.search_path;

        if connection.inventory.schema.is_none() && of_login.may_create && of_login.second_set().is_none() {
            // The pool's hook leads to no lock tables, so use the connection's default role and
            // schema. A process that connects by URL would not find the tables anywhere else.
            connection.place.clear();
            connection.inventory = of_login;
        }
        Ok(())
    }

    async fn place_of_pool(&self) -> sqlx::Result<Option<Place>> {
        let Some(mut connection) = self.options.connect_like_pool().await? else { return Ok(None) };
        let rows =
            raw_sql(AssertSqlSafe(format!("{BEGIN_READ}{PLACE}COMMIT"))).fetch_all(&mut connection).await;
        let _ = connection.close().await;
        Place::read(&rows?).map(Some)
    }

    /// Creates the missing lock tables if that is allowed, and fails if this role cannot use them.
    pub(super) async fn prepare_tables(
        &self,
        connection: &mut Connection,
        connecting: Connecting,
    ) -> Result<(), Error> {
        if !connection.inventory.missing.is_empty() {
            self.create_tables(connection, connecting).await?;
        }

        let reason = match (&connection.inventory.grants, &connection.inventory.without_policy) {
            (Some(grants), _) => format!(
                "cannot access the lock tables: permission denied; run this as their owner:\n{grants}"
            ),
            (None, Some(commands)) => format!(
                "row security allows this role no {commands} on zklock_line, so it could not release its \
                 locks; add a policy for all rows, or disable row security on that table"
            ),
            (None, None) => return Ok(()),
        };
        Err(Error::refused(None, reason))
    }

    async fn create_tables(&self, connection: &mut Connection, connecting: Connecting) -> Result<(), Error> {
        let Inventory { schema, missing, may_create, .. } = &connection.inventory;
        let which =
            if schema.is_some() { format!(" in part ({})", missing.join(", ")) } else { String::new() };
        let missing = |why: &str| {
            Error::config(format!(
                "the lock tables are missing{which}{why}; create them once with:\n{TABLES}"
            ))
        };

        if !self.migrate {
            return Err(missing(""));
        }
        if let Some(error) = connection.inventory.second_set() {
            return Err(error);
        }
        if connecting.is_idle {
            let cause = match connecting.purpose {
                Purpose::Start if *may_create => Cause::empty_tables(),
                Purpose::Start => return Err(missing(" and this role may not create them")),
                _ => Cause::answered("the lock tables are missing; the next call creates them"),
            };
            return Err(self.unavailable(Duration::ZERO, cause));
        }

        let mut text = statements::begin();
        statements::create(&mut text, schema.as_deref(), TABLES);
        let is_first = schema.is_none();
        if is_first && !connection.inventory.is_fixed() {
            text = format!("{text}{}; ", check_single("zklock_server"));
        }
        let created = async {
            connection.run(text).await?;
            // In a running service, the companions could replace a dropped `zklock_once`.
            if is_first && matches!(connecting.purpose, Purpose::Start) {
                connection.create_companions().await?;
            }
            boxed(connection.take_inventory()).await
        };

        let created = created.await;
        // Another role may have created its own tables at the same time.
        if created.as_ref().is_err_and(|error| pg::is(error, &[pg::DUPLICATE_TABLE]))
            && boxed(connection.take_inventory()).await.is_ok()
            && let Some(error) = connection.inventory.second_set()
        {
            return Err(error);
        }

        created.map_err(|error| match code(&error).as_deref() {
            Some(pg::INSUFFICIENT_PRIVILEGE | pg::UNKNOWN_SCHEMA) => {
                missing(&format!(" and this role may not create them ({})", Cause::message_of(&error)))
            }
            Some(_) if !Self::is_transient(&error) && !Self::is_outage(&error) => Error::backend(None, error),
            _ => self.unavailable(Duration::ZERO, Cause::new(error)),
        })
    }

    /// Fails if the application's connections are probably encrypted, whereas zklock's own are not.
    pub(super) fn check_encryption(&self, connection: &Connection) -> Result<(), Error> {
        if connection.inventory.offers_tls && lacks_tls(&self.options.now()) {
            return Err(Error::config(format!("cannot use {}: {UNENCRYPTED}", self.address())));
        }
        Ok(())
    }

    /// Logs warnings about a database setup that works, but is probably a mistake.
    pub(super) async fn warn_about_setup(&self, connection: &Connection) {
        let Inventory { schema, other_schemas, .. } = &connection.inventory;
        if let Some(other_schemas) = other_schemas
            && !connection.inventory.is_fixed()
        {
            log!(warn: schema, other_schemas, "other schemas of this database have their own lock tables. \
                Services that use those tables share neither locks nor `once` keys with this process. If \
                both write the same data, stop all processes, and give all roles the same `search_path`");
        }

        if let Some(extension) = &connection.inventory.cluster_extension {
            warn_about_writers(&self.address(), extension);
        }

        if connection.place.is_empty()
            && let Ok(Ok(Some(of_pool))) = timeout(WARNING_TIMEOUT, boxed(self.place_of_pool())).await
            && of_pool.schema != *schema
        {
            log!(warn: schema, "the pool's `after_connect` hook hides the lock tables in this schema from \
                the pool. zklock still uses these tables, because processes without the hook do; add the \
                schema to the hook's `search_path`, or stop all services and move the tables with \
                `ALTER .. SET SCHEMA`");
        }
    }
}
