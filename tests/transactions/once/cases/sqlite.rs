use zklock::sqlx;
use zklock_fixtures::payments::sqlite::{create, pool};

mod joined;
mod keys;
mod logs;
mod nested_keys;
mod outer;
mod overruns;
mod own_commit;
#[path = "../../../common/payments.rs"]
mod payments;
mod records;
mod repeats;
mod replays;
mod routes;

type Database = sqlx::Sqlite;
type Connection = sqlx::SqliteConnection;
type Shop = zklock_fixtures::Shop<Database>;
/// Whether a rollback undoes DDL, as it does any other statement.
const UNDOES_DDL: bool = true;
/// SQL that expires every record that has an expiry time.
const AGE: &str = "UPDATE zklock_once SET expires_at = 1 WHERE expires_at IS NOT NULL";
