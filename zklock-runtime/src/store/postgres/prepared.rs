//! Prepares statements once per connection, because planning the statements of a batch takes longer
//! than running them.
//!
//! It uses the SQL commands `PREPARE` and `EXECUTE`, because sqlx's prepared statements would need
//! one round trip each.

use std::{collections::HashMap, fmt::Write};

use sha2::{Digest, Sha256};

pub(super) struct Statement {
    /// A word that appears in the statement's name, to make the server's log readable.
    pub(super) label: &'static str,
    /// The SQL, which never contains user input. Every `$` in it must start a parameter from `$1`
    /// to `$9`.
    pub(super) text: String,
    /// An SQL literal for each parameter.
    pub(super) values: Vec<String>,
}

impl Statement {
    /// Derives the name from a hash of the SQL. Behind a pooler, another zklock version may have
    /// prepared different SQL on the same server connection, so a fixed name could run the wrong
    /// statement.
    fn name(&self) -> String {
        let digest = Sha256::digest(&self.text)[..8].iter().fold(0, |all, byte| all << 8 | u64::from(*byte));
        format!("zklock_{}_{digest:x}", self.label)
    }

    fn write_out(&self, message: &mut String) {
        let mut parts = self.text.split('$');
        message.extend(parts.next());
        for part in parts {
            message.push_str(&self.values[usize::from(part.as_bytes()[0] - b'1')]);
            message.push_str(&part[1..]);
        }
        message.push_str("; ");
    }
}

/// The statements that have been prepared on one connection.
#[derive(Default)]
pub(super) struct Prepared {
    /// Maps the SQL of each statement to its name.
    names: HashMap<String, String>,
    is_given_up: bool,
}

impl Prepared {
    /// Returns the `PREPARE` commands for the statements that are not prepared yet, or an empty
    /// string. If the commands fail, the caller must call [`Self::give_up`].
    pub(super) fn prepare(&mut self, statements: &[Statement]) -> String {
        let mut message = String::new();
        for statement in statements {
            if !self.is_given_up && !self.names.contains_key(&statement.text) {
                let name = statement.name();
                let _ = write!(message, "PREPARE {name} AS {}; ", statement.text);
                self.names.insert(statement.text.clone(), name);
            }
        }
        message
    }

    /// Stops using prepared statements on this connection, and sends the full SQL from now on.
    pub(super) fn give_up(&mut self) {
        *self = Self { names: HashMap::new(), is_given_up: true };
    }

    pub(super) fn execute(&self, mut message: String, statements: &[Statement]) -> String {
        for statement in statements {
            match self.names.get(&statement.text) {
                Some(name) if statement.values.is_empty() => _ = write!(message, "EXECUTE {name}; "),
                Some(name) => _ = write!(message, "EXECUTE {name}({}); ", statement.values.join(", ")),
                None => statement.write_out(&mut message),
            }
        }
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_keeps_its_released_name() {
        let statement = Statement { label: "test", text: "SELECT 1".to_owned(), values: Vec::new() };
        assert_eq!(statement.name(), "zklock_test_e004ebd5b5532a4b");
    }

    #[test]
    fn a_value_is_not_searched_for_parameters() {
        let values = vec!["'$2'".to_owned(), "'$1$'".to_owned()];
        let statement = Statement { label: "test", text: "SELECT $1, $2::text, $1".to_owned(), values };
        let message = Prepared::default().execute(String::new(), &[statement]);
        assert_eq!(message, "SELECT '$2', '$1$'::text, '$2'; ");
    }
}
