use std::fmt;

/// The error type of the annotated functions in these tests. It plays the role of an application's
/// error type.
#[derive(Debug)]
pub enum Problem {
    /// An error of zklock.
    Lock(zklock::Error),
    /// An error of a statement.
    Database(sqlx::Error),
    /// An error that the body returned on purpose.
    Own(&'static str),
}

impl From<zklock::Error> for Problem {
    fn from(error: zklock::Error) -> Self {
        Self::Lock(error)
    }
}

impl From<sqlx::Error> for Problem {
    fn from(error: sqlx::Error) -> Self {
        Self::Database(error)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lock(error) => write!(f, "{error}"),
            Self::Database(error) => write!(f, "{error}"),
            Self::Own(what) => f.write_str(what),
        }
    }
}

impl std::error::Error for Problem {}
