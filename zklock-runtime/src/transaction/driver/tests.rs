//! Compares the table of constants in the overview of `driver` with the code.

use super::{Database, Driver, Records, RowLocks};

const OVERVIEW: &str = include_str!("mod.rs");

/// The files that declare the traits of [`Database`].
const DECLARATIONS: [&str; 6] = [
    OVERVIEW,
    include_str!("abort.rs"),
    include_str!("fence_table.rs"),
    include_str!("records.rs"),
    include_str!("replicas.rs"),
    include_str!("row_locks.rs"),
];

#[test]
fn the_table_has_the_values_of_each_dialect() {
    #[cfg(feature = "postgres")]
    assert_eq!(column("PostgreSQL"), constants::<sqlx::Postgres>());
    #[cfg(feature = "mysql")]
    assert_eq!(column("MariaDB and MySQL"), constants::<sqlx::MySql>());
    #[cfg(feature = "sqlite")]
    assert_eq!(column("SQLite"), constants::<sqlx::Sqlite>());
}

#[test]
fn the_table_lists_every_constant_that_is_not_a_text() {
    let declared: Vec<_> = DECLARATIONS
        .iter()
        .flat_map(|source| source.lines())
        .filter_map(|line| line.strip_prefix("    const ")?.split_once(": "))
        .filter(|(_, rest)| !rest.starts_with("&'static str"))
        .map(|(name, _)| name)
        .collect();
    let listed: Vec<_> = rows().skip(1).map(|row| row[0].split_once("::").unwrap().1).collect();

    assert_eq!(listed, declared);
}

/// Returns the name of each constant in the table, with its value in the column under `heading`.
fn column(heading: &str) -> Vec<(&'static str, String)> {
    let mut rows = rows();
    let index = rows.next().unwrap().iter().position(|cell| *cell == heading).unwrap();
    rows.map(|row| (row[0], row[index].to_owned())).collect()
}

/// Returns the cells of each row without their markup, starting with the headings.
fn rows() -> impl Iterator<Item = Vec<&'static str>> {
    OVERVIEW
        .lines()
        .filter_map(|line| line.strip_prefix("//! | ")?.strip_suffix(" |"))
        .map(|row| row.split(" | ").map(|cell| cell.trim_matches(['[', '`', ']'])).collect())
}

/// Returns the name of each constant, with its value for `DB`.
fn constants<DB: Database>() -> Vec<(&'static str, String)> {
    macro_rules! values {
        ($($owner:ident::$name:ident),* $(,)?) => {
            vec![$((
                concat!(stringify!($owner), "::", stringify!($name)),
                format!("{:?}", <DB as $owner>::$name),
            )),*]
        };
    }

    values![
        Driver::DIALECT_NAME,
        Driver::IN_PROCESS,
        Driver::ENDS_SILENTLY,
        Driver::ENDS_ON_CONFLICT,
        Driver::LIMITS_TOTAL_TIME,
        Driver::TRANSACTIONAL_DDL,
        Driver::ONE_WRITER,
        Driver::UNDOES_ALL,
        Driver::UNDOES_AT_ONCE,
        Driver::HAS_FUNCTION,
        Records::STORES_AFTER_CHECK,
        RowLocks::CHECK_KEEPS_LOCKS,
        RowLocks::LOCKS_GAPS,
    ]
}
