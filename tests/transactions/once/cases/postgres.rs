use zklock::sqlx;

use self::server::{create, pool};

mod expiry_race;
mod first_calls;
mod joined;
mod keys;
mod logs;
mod nested_keys;
mod own_commit;
#[path = "../../../common/payments/mod.rs"]
mod payments;
mod records;
mod repeats;
mod replays;
mod routes;
#[path = "../../../common/payments/postgres.rs"]
mod server;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Shop = zklock_fixtures::Shop<Database>;
/// Whether a rollback undoes DDL, as it does any other statement.
const UNDOES_DDL: bool = true;
/// SQL that expires every record that has an expiry time.
const AGE: &str =
    "UPDATE zklock_once SET expires_at = now() - interval '1 hour' WHERE expires_at IS NOT NULL";
