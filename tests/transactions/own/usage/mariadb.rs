use zklock::sqlx;
use zklock_fixtures::empty::mariadb as empty_database;

mod after_commit;
mod forms;
mod idle_limit;
mod lists;
mod long_lists;
mod lost_commit;
#[path = "../../../common/payer.rs"]
mod payer;
mod routes;
mod without_lock;

type Database = sqlx::MySql;
type Connection = sqlx::MySqlConnection;
type Shop = zklock_fixtures::Shop<Database>;

const IDLE_FOR_TWO_MINUTES: &str = "SET idle_transaction_timeout = 120";
