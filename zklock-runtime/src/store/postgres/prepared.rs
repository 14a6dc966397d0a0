//! Statements that the server plans once for a connection: planning those of an exchange takes longer than running them.
//!
//! By `PREPARE` and `EXECUTE`, since the driver's own prepared statements take a round trip each.

use std::{collections::HashMap, fmt::Write};

use sha2::{Digest, Sha256};

pub(super) struct Statement {
    /// Part of its name, for those who read the server's log.
    pub(super) label: &'static str,
    /// Ours, never a user's. Each `$` in it begins one of `$1` to `$9`.
    pub(super) text: String,
    /// A literal for each parameter.
    pub(super) values: Vec<String>,
}

impl Statement {
    /// Follows from the text: behind a pooler another release may have prepared on the same connection.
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

/// What one connection has prepared.
#[derive(Default)]
pub(super) struct Prepared {
    /// By their texts.
    names: HashMap<String, String>,
    is_given_up: bool,
}

impl Prepared {
    /// What prepares those that are new; empty if there are none. If that fails, [`Self::give_up`].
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

    /// From now on statements are sent in full.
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
    fn a_value_is_not_searched_for_parameters() {
        let values = vec!["'$2'".to_owned(), "'$1$'".to_owned()];
        let statement = Statement { label: "test", text: "SELECT $1, $2::text, $1".to_owned(), values };
        let message = Prepared::default().execute(String::new(), &[statement]);
        assert_eq!(message, "SELECT '$2', '$1$'::text, '$2'; ");
    }
}
