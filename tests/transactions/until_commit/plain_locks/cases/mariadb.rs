mod advancing;
mod services;
mod waiting;
mod without_pool;

use zklock::sqlx::MySql as Db;
use zklock_fixtures::empty::mariadb as empty_database;

const BEGIN_WITH_SNAPSHOT: &str = "START TRANSACTION";
const USE_READ_COMMITTED: &str = "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED";
