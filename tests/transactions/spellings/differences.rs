//! The cells that are meant to behave differently from the rest, each with its reason.

use crate::table::{Cell, Database, Question, Spelling};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Difference {
    /// The question has no meaning in this cell.
    Skipped,
    /// A try waits for the holder, and is then served.
    TryWaits,
    /// The waiters are all served, but in any order.
    AnyOrder,
    /// Transactions with opposite orders run one after the other, so both commit.
    NoDeadlock,
    /// The path may stay locked after a rollback to an earlier savepoint.
    KeepsLock,
    /// `close` may stop the enclosing call before the waiting call can fail.
    OuterCallIsLost,
    /// A lock that is taken after BEGIN gets `Config`.
    RefusesLateLock,
}

impl Cell {
    pub(crate) fn differs(self, difference: Difference) -> bool {
        self.difference().is_some_and(|(found, _)| found == difference)
    }

    /// Returns how this cell differs from the others of its question, and why.
    pub(crate) fn difference(self) -> Option<(Difference, &'static str)> {
        let Self { database, spelling, question, .. } = self;
        if database == Database::Sqlite
            && let Some(difference) = self.difference_on_sqlite()
        {
            return Some(difference);
        }
        let is_innodb = !matches!(database, Database::Postgres | Database::Sqlite);
        Some(match question {
            Question::OppositeOrders if spelling == Spelling::List => {
                (Difference::NoDeadlock, "a list is locked in sorted order")
            }
            Question::Savepoint if spelling.is_inner() => (
                Difference::KeepsLock,
                "the enclosing call keeps an inner lock until its transaction ends (G4)",
            ),
            Question::ReadFirst if spelling == Spelling::List => {
                (Difference::Skipped, "a list takes all its locks before its transaction can read")
            }
            Question::ReadFirst if is_innodb && !spelling.is_inner() => {
                (Difference::RefusesLateLock, "InnoDB's default level is REPEATABLE READ")
            }
            Question::Close(_) if spelling.is_inner() => {
                (Difference::OuterCallIsLost, "`close` also stops the enclosing call")
            }
            _ => return None,
        })
    }

    fn difference_on_sqlite(self) -> Option<(Difference, &'static str)> {
        const ONE_WRITER: &str = "SQLite runs one write transaction at a time";
        // Such a call waits in SQLite itself, because the store knows of no holder of its first path.
        let waits_for_writer = self.spelling.is_inner();
        Some(match self.question {
            Question::Statements => (Difference::Skipped, "SQLite keeps no statistics of statements"),
            Question::Neighbour | Question::ReadFirst | Question::StaleReads => {
                (Difference::Skipped, ONE_WRITER)
            }
            Question::OppositeOrders => (Difference::NoDeadlock, ONE_WRITER),
            Question::ShortWait(_) if waits_for_writer => {
                (Difference::Skipped, "the enclosing call already waits for SQLite's only writer")
            }
            Question::Try(_) if waits_for_writer => {
                (Difference::TryWaits, "a try cannot tell whether SQLite's only writer has locked its path")
            }
            Question::Order(_) if waits_for_writer => {
                (Difference::AnyOrder, "SQLite does not queue the connections that wait for its writer")
            }
            _ => return None,
        })
    }
}
