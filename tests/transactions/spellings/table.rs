//! The axes of the table, and the choice of the cells that a run covers.

use std::{collections::HashSet, env, fmt};

use anyhow::{Result, ensure};

use crate::differences::Difference;

/// One question about one spelling, with the data in `database` and the locks in `store`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cell {
    pub(crate) database: Database,
    pub(crate) store: Store,
    pub(crate) spelling: Spelling,
    pub(crate) question: Question,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Database {
    Postgres,
    /// MariaDB without `innodb_snapshot_isolation`.
    MariaDb,
    /// MariaDB with that setting, which is the default since version 11.6.2.
    MariaDbSnapshotIsolation,
    MySql,
    Sqlite,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Store {
    /// The locks are in the database that has the data.
    Database,
    ZooKeeper,
    Redis,
}

/// A way to lock a path and to write under that lock. `service` has the code of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Spelling {
    /// A function with `transactional`.
    Transactional,
    /// A function with `transactional` and `once`.
    Once,
    /// `Lock::transaction`.
    Closure,
    /// A function with `transactional` and a list of paths.
    List,
    /// A function that joins the transaction of an enclosing `transactional` call.
    Nested,
    /// A function without `transactional`, whose lock an enclosing `transactional` call keeps.
    Kept,
    /// A function that joins the transaction of a `#[zklock::transactional]` function.
    WithoutLock,
    /// A function that joins a transaction of the application.
    Joined,
    /// The same with `once`.
    JoinedOnce,
    /// A function with `until_commit = tx` in a transaction of the application.
    UntilCommit,
    /// The same with `once`.
    UntilCommitOnce,
    /// `Lock::until_commit` in a transaction of the application.
    Method,
}

/// The function of the same name in `questions` says what is expected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    NewKeys,
    HotKey,
    Rollbacks,
    Disconnects,
    SmallPool,
    FirstCall,
    Together,
    Statements,
    Neighbour,
    Twice,
    OppositeOrders,
    Savepoint,
    ReadFirst,
    LostUpdates,
    StaleReads,
    Order(Holder),
    ShortWait(Holder),
    Try(Holder),
    Shutdown(Holder),
    Close(Holder),
    Repeat(Holder),
}

/// The transaction behind which a call waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holder {
    /// The holder has the spelling of the cell.
    Alike,
    /// The holder is a transaction of the application whose joined call has returned.
    Application,
}

const DATABASES: [(Database, &str); 5] = [
    (Database::Postgres, "postgres"),
    (Database::MariaDb, "mariadb"),
    (Database::Sqlite, "sqlite"),
    (Database::MariaDbSnapshotIsolation, "mariadb_snapshot_isolation"),
    (Database::MySql, "mysql"),
];

const STORES: [(Store, &str); 3] =
    [(Store::Database, "database"), (Store::ZooKeeper, "zookeeper"), (Store::Redis, "redis")];

pub(crate) const SPELLINGS: [(Spelling, &str); 12] = [
    (Spelling::Transactional, "transactional"),
    (Spelling::Once, "once"),
    (Spelling::Closure, "closure"),
    (Spelling::List, "list"),
    (Spelling::Nested, "nested"),
    (Spelling::Kept, "kept"),
    (Spelling::WithoutLock, "without_lock"),
    (Spelling::Joined, "joined"),
    (Spelling::JoinedOnce, "joined_once"),
    (Spelling::UntilCommit, "until_commit"),
    (Spelling::UntilCommitOnce, "until_commit_once"),
    (Spelling::Method, "method"),
];

const QUESTIONS: [(Question, &str); 27] = [
    (Question::NewKeys, "new_keys"),
    (Question::HotKey, "hot_key"),
    (Question::Rollbacks, "rollbacks"),
    (Question::Disconnects, "disconnects"),
    (Question::SmallPool, "small_pool"),
    (Question::FirstCall, "first_call"),
    (Question::Together, "together"),
    (Question::Statements, "statements"),
    (Question::Neighbour, "neighbour"),
    (Question::Twice, "twice"),
    (Question::OppositeOrders, "opposite_orders"),
    (Question::Savepoint, "savepoint"),
    (Question::Order(Holder::Alike), "order"),
    (Question::Order(Holder::Application), "order_behind_application"),
    (Question::ShortWait(Holder::Alike), "short_wait"),
    (Question::ShortWait(Holder::Application), "short_wait_behind_application"),
    (Question::Try(Holder::Alike), "try"),
    (Question::Try(Holder::Application), "try_behind_application"),
    (Question::Shutdown(Holder::Alike), "shutdown"),
    (Question::Shutdown(Holder::Application), "shutdown_behind_application"),
    (Question::Close(Holder::Alike), "close"),
    (Question::Close(Holder::Application), "close_behind_application"),
    (Question::Repeat(Holder::Alike), "repeat"),
    (Question::Repeat(Holder::Application), "repeat_behind_application"),
    (Question::ReadFirst, "read_first"),
    (Question::LostUpdates, "lost_updates"),
    (Question::StaleReads, "stale_reads"),
];

const CELLS: &str = "ZKLOCK_TEST_CELLS";

/// Returns whether the environment names the cells to run.
pub(crate) fn is_narrowed() -> bool {
    env::var_os(CELLS).is_some()
}

/// Returns the cells that the environment selects. By default, those cover every pair of values.
pub(crate) fn selected() -> Result<Vec<Cell>> {
    if let Ok(words) = env::var(CELLS) {
        return named(&words, env::args().any(|argument| argument.ends_with("-ignored")));
    }
    let wants_all = env::var_os("ZKLOCK_TEST_ALL_CELLS").is_some();
    Ok(cells().filter(|&(_, is_default)| wants_all || is_default).map(|(cell, _)| cell).collect())
}

/// Returns the cells that have one of `words` on every axis that `words` mentions. Fails if none of
/// them would run.
fn named(words: &str, runs_mysql: bool) -> Result<Vec<Cell>> {
    let all: Vec<_> = cells().map(|(cell, _)| cell).collect();
    let mut wanted: [Vec<&str>; 4] = Default::default();
    for word in words.split_whitespace() {
        let axis = all.iter().find_map(|cell| cell.words().iter().position(|&value| value == word));
        ensure!(axis.is_some(), "`{word}` in {CELLS} is no value of any axis in {}", file!());
        wanted[axis.unwrap_or_default()].push(word);
    }
    let is_wanted = |cell: &Cell| {
        cell.words().iter().zip(&wanted).all(|(word, wanted)| wanted.is_empty() || wanted.contains(word))
    };
    let cells: Vec<_> = all.into_iter().filter(is_wanted).collect();
    let runs =
        |cell: &Cell| !cell.differs(Difference::Skipped) && (runs_mysql || cell.database != Database::MySql);
    ensure!(
        cells.iter().any(runs),
        "{CELLS}=\"{words}\" selects no cell that runs; MySQL needs --include-ignored"
    );
    Ok(cells)
}

/// Returns every cell, and whether the default selection contains it.
///
/// The selection asks each question of each spelling on some of the databases, with one store. The
/// databases and the store rotate from one question or spelling to the next.
fn cells() -> impl Iterator<Item = (Cell, bool)> {
    let mut cells = Vec::new();
    for (question_index, (question, _)) in QUESTIONS.into_iter().enumerate() {
        let spellings = SPELLINGS.into_iter().map(|(spelling, _)| spelling);
        // A step of 2 selects every second database.
        let step = match question {
            // The databases differ most in how they treat snapshots, and `Repeat` has only one spelling on most.
            Question::ReadFirst | Question::LostUpdates | Question::StaleReads | Question::Repeat(_) => 1,
            // SQLite skips these questions, at least for some spellings.
            Question::Statements | Question::Neighbour | Question::ShortWait(_) => 2,
            _ => 4,
        };

        for (spelling_index, spelling) in
            spellings.filter(|&spelling| question.applies_to(spelling)).enumerate()
        {
            let turn = question_index + spelling_index;
            for (database_index, (database, _)) in DATABASES.into_iter().enumerate() {
                for (store_index, (store, _)) in STORES.into_iter().enumerate() {
                    let cell = Cell { database, store, spelling, question };
                    if !cell.needs_takeover() {
                        let has_turn = (turn + database_index).is_multiple_of(step)
                            && (turn + database_index / step) % STORES.len() == store_index;
                        cells.push((cell, has_turn));
                    } else if cell.has_takeover() {
                        cells.push((cell, true));
                    }
                }
            }
        }
    }
    cells.into_iter()
}

impl Question {
    fn applies_to(self, spelling: Spelling) -> bool {
        // Such a spelling already has that holder in the question with `Holder::Alike`.
        if self.holder() == Holder::Application && spelling.is_in_application() {
            return false;
        }
        match self {
            Self::Repeat(_) => spelling.has_key(),
            Self::LostUpdates | Self::StaleReads => matches!(spelling, Spelling::Nested | Spelling::Kept),
            _ => true,
        }
    }

    fn holder(self) -> Holder {
        use Question::{Close, Order, Repeat, ShortWait, Shutdown, Try};
        match self {
            Order(holder) | ShortWait(holder) | Try(holder) | Shutdown(holder) | Close(holder)
            | Repeat(holder) => holder,
            _ => Holder::Alike,
        }
    }
}

impl Cell {
    /// Returns the spelling of the transaction behind which the cell's calls wait.
    pub(crate) fn holder(self) -> Spelling {
        if self.question.holder() == Holder::Application { Spelling::Joined } else { self.spelling }
    }

    /// Returns whether a transaction of the application must hold a lock in this cell.
    pub(crate) fn needs_takeover(self) -> bool {
        self.holder().is_in_application()
    }

    /// Returns whether the database and the store let such a transaction hold a lock.
    pub(crate) fn has_takeover(self) -> bool {
        self.database == Database::Postgres && self.store == Store::Database
    }

    fn words(self) -> [&'static str; 4] {
        [
            word(&DATABASES, &self.database),
            word(&STORES, &self.store),
            word(&SPELLINGS, &self.spelling),
            word(&QUESTIONS, &self.question),
        ]
    }
}

fn word<T: PartialEq>(axis: &[(T, &'static str)], value: &T) -> &'static str {
    axis.iter().find(|(other, _)| other == value).expect("each axis lists all of its values").1
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.words().join(" "))
    }
}

impl Spelling {
    /// Returns whether the application begins and commits the transaction.
    pub(crate) fn is_in_application(self) -> bool {
        matches!(
            self,
            Self::Joined | Self::JoinedOnce | Self::UntilCommit | Self::UntilCommitOnce | Self::Method
        )
    }

    /// Returns whether an enclosing call, which locks another path or none, begins the transaction.
    pub(crate) fn is_inner(self) -> bool {
        matches!(self, Self::Nested | Self::Kept | Self::WithoutLock)
    }

    pub(crate) fn has_key(self) -> bool {
        matches!(self, Self::Once | Self::JoinedOnce | Self::UntilCommitOnce)
    }
}

#[test]
fn a_selection_that_runs_nothing_is_an_error() {
    for words in ["transactional repeat", "sqlite statements", "mariadb joined", "mysql", "maria"] {
        assert!(named(words, false).is_err(), "{words}");
    }
    assert_eq!(named("mysql redis nested order", true).unwrap().len(), 1);
}

#[test]
fn the_default_selection_covers_every_pair_of_values() {
    let pairs = |is_included: &dyn Fn(Cell, bool) -> bool| -> HashSet<_> {
        let cells = cells().filter(|&(cell, is_default)| is_included(cell, is_default));
        let words =
            cells.filter(|(cell, _)| !cell.differs(Difference::Skipped)).map(|(cell, _)| cell.words());
        let axes = [(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)];
        words.flat_map(|words| axes.map(|(one, other)| (words[one], words[other]))).collect()
    };
    // MySQL may not be installed, so the other databases must cover their pairs without it.
    for has_mysql in [true, false] {
        let runs = |cell: Cell| has_mysql || cell.database != Database::MySql;
        let covered = pairs(&|cell, is_default| is_default && runs(cell));
        let missing = &pairs(&|cell, _| runs(cell)) - &covered;
        assert!(missing.is_empty(), "{missing:?}");
    }
}
