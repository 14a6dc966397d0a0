//! Recognizes the SELECTs that ignore the transaction's snapshot, from their text in `SHOW PROFILES`.
//!
//! A locking clause applies only to the tables that its own SELECT names. A subquery, a view with GROUP BY and a
//! stored function still read from the snapshot. The text cannot tell a view from a table, so [`dependencies`]
//! collects the names, and [`may_use_snapshot`] looks them up if the snapshot turns out to be outdated.

use sqlx::{AssertSqlSafe, MySqlConnection, raw_sql};

use super::{Hex, message::MARKER, snapshot::OURS};
use crate::transaction::driver::snapshots::Dependency;

/// Returns `None` unless `text` is a locking read, a query of the last insert id, or one of zklock's own SELECTs.
/// Such a statement ignores the snapshot, unless one of the returned names is a view or a stored function.
pub(super) fn dependencies(text: &str) -> Option<Vec<Dependency>> {
    if text.starts_with(OURS) || text.starts_with(MARKER) {
        return Some(Vec::new());
    }

    // In a multi-statement message, each profile entry also contains the statements that follow.
    // Split at the first semicolon only if it cannot be inside a quote or comment.
    let is_plain =
        |text: &str| !["'", "\"", "`", "--", "#", "/*"].iter().any(|delimiter| text.contains(delimiter));
    let text = match text.split_once(';') {
        Some((first, rest)) if rest.trim().is_empty() || is_plain(text) => first,
        Some(_) => return None,
        None => text,
    };
    if ["--", "#", "/*"].iter().any(|comment| text.contains(comment)) {
        return None;
    }

    let words = text.split_whitespace().map(str::to_ascii_uppercase).collect::<Vec<_>>().join(" ");
    if words == "SELECT LAST_INSERT_ID()" {
        return Some(Vec::new());
    }

    let words = words.trim_end_matches(" NOWAIT").trim_end_matches(" SKIP LOCKED");
    let locks =
        [" FOR UPDATE", " FOR SHARE", " LOCK IN SHARE MODE"].iter().any(|clause| words.ends_with(clause));
    if !locks || !words.starts_with("SELECT ") || words.matches("SELECT").count() != 1 {
        return None;
    }

    // `sql_mode` decides whether a backslash escapes a quote, so collect the names of both readings.
    let readings = [true, false].into_iter().filter_map(|has_escapes| tokens(text, has_escapes));
    let found: Vec<_> = readings.map(|tokens| names(&tokens)).collect::<Option<_>>()?;
    (!found.is_empty()).then(|| found.concat())
}

#[derive(Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    /// An identifier in backticks or double quotes.
    Quoted(String),
    /// A punctuation mark, or `'` for a whole string.
    Mark(char),
}

impl Token {
    fn name(&self) -> Option<&String> {
        if let Self::Word(name) | Self::Quoted(name) = self { Some(name) } else { None }
    }

    fn is(&self, keyword: &str) -> bool {
        matches!(self, Self::Word(word) if word.eq_ignore_ascii_case(keyword))
    }
}

/// Splits `text`, or returns `None` if a quote is not closed.
fn tokens(text: &str, has_escapes: bool) -> Option<Vec<Token>> {
    let is_in_word = |c: &char| c.is_ascii_alphanumeric() || "_$@".contains(*c) || !c.is_ascii();
    let mut tokens = Vec::new();
    let mut chars = text.chars().peekable();

    while let Some(first) = chars.next() {
        if is_in_word(&first) {
            let rest = std::iter::from_fn(|| chars.next_if(is_in_word));
            tokens.push(Token::Word(std::iter::once(first).chain(rest).collect()));
        } else if "'\"`".contains(first) {
            let mut content = String::new();
            loop {
                match chars.next()? {
                    '\\' if has_escapes && first != '`' => content.push(chars.next()?),
                    c if c == first && chars.next_if_eq(&first).is_none() => break,
                    c => content.push(c),
                }
            }
            tokens.push(if first == '\'' { Token::Mark(first) } else { Token::Quoted(content) });
        } else if !first.is_whitespace() {
            tokens.push(Token::Mark(first));
        }
    }
    Some(tokens)
}

/// Returns the names that stand where a table or a function can.
fn names(mut tokens: &[Token]) -> Option<Vec<Dependency>> {
    let mut names = Vec::new();
    let mut is_in_from = false;
    let mut expects_table = false;
    // Each open parenthesis has an entry, which says whether it encloses a list of tables.
    let mut parentheses = Vec::new();
    let mut previous: Option<&Token> = None;

    while let [first, rest @ ..] = tokens {
        // MySQL accepts `TABLE t` as a subquery.
        if first.is("TABLE") {
            return None;
        }

        // A number or a user variable can end in a dot, as in `1. FROM`.
        let is_value = matches!(first, Token::Word(word) if word.starts_with('@') || word.bytes().all(|byte| byte.is_ascii_digit()));
        let (schema, name, rest) = match rest {
            [Token::Mark('.'), name, rest @ ..] if first.name().and(name.name()).is_some() && !is_value => {
                (first.name(), name.name(), rest)
            }
            _ => (None, first.name(), rest),
        };

        let is_function = rest.first() == Some(&Token::Mark('('));
        if let Some(name) = name
            && (expects_table || is_function)
        {
            names.push(Dependency { schema: schema.cloned(), name: name.clone(), is_function });
        }

        let is_any = |keywords: &[&str]| keywords.iter().any(|keyword| first.is(keyword));
        // A keyword starts no clause in `EXTRACT(YEAR FROM t)`, `db.t.order` or `USE INDEX FOR ORDER BY`.
        let starts_from = parentheses.is_empty() && first.is("FROM");
        let ends_from = parentheses.is_empty()
            && is_any(&["WHERE", "GROUP", "HAVING", "ORDER"])
            && !previous.is_some_and(|previous| previous.is("FOR") || *previous == Token::Mark('.'));
        is_in_from = starts_from || is_in_from && !ends_from;

        expects_table = match first {
            Token::Mark('(') => {
                parentheses.push(expects_table);
                expects_table
            }
            Token::Mark(')') => {
                parentheses.pop();
                false
            }
            Token::Mark(',') => parentheses.last().copied().unwrap_or(is_in_from),
            _ => starts_from || is_in_from && is_any(&["JOIN", "STRAIGHT_JOIN", "OJ"]),
        };

        previous = Some(first);
        tokens = rest;
    }
    Some(names)
}

/// Returns whether one of `dependencies` is a view or a stored function.
pub(super) async fn may_use_snapshot(
    connection: &mut MySqlConnection,
    dependencies: &[&Dependency],
) -> sqlx::Result<bool> {
    let literal = |name: &String| format!("_utf8mb4 {}", Hex(name.as_bytes()));
    // With one condition of equality for each name, the server opens no other table's definition.
    let search = |Dependency { schema, name, is_function }: &&Dependency| {
        let (kind, found) = if *is_function { ("ROUTINE", "FUNCTION") } else { ("TABLE", "VIEW") };
        format!(
            "{OURS}1 FROM information_schema.{kind}S \
             WHERE {kind}_SCHEMA = {} AND {kind}_NAME = {} AND {kind}_TYPE = '{found}'",
            schema.as_ref().map_or_else(|| "DATABASE()".to_owned(), literal),
            literal(name),
        )
    };

    for some in dependencies.chunks(50) {
        let text = some.iter().map(search).collect::<Vec<_>>().join(" UNION ALL ") + " LIMIT 1";
        if !raw_sql(AssertSqlSafe(text)).fetch_all(&mut *connection).await?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use proptest::{
        prelude::*,
        test_runner::{Config, RngSeed},
    };

    use super::dependencies;

    #[test]
    fn a_statement_counts_as_harmless_only_if_that_is_certain() {
        for text in [
            "SELECT b FROM t WHERE id = ? FOR UPDATE",
            "select b from t\n where id = ? for update;",
            "SELECT b FROM t WHERE state = 'new' LOCK IN SHARE MODE",
            "SELECT b FROM t FOR SHARE SKIP LOCKED",
            "select last_insert_id();",
            "SELECT b FROM t FOR UPDATE; UPDATE t SET b = 1",
            "SELECT /* zklock */ writer FROM zklock_fence; UPDATE zklock_fence SET token = 1",
        ] {
            assert!(dependencies(text).is_some(), "{text}");
        }
        for text in [
            "SELECT b FROM t WHERE id = ?",
            "SELECT b FROM t WHERE note = 'for update'",
            "SELECT b FROM t -- for update",
            "SELECT LAST_INSERT_ID(), b FROM t",
            "SELECT b FROM t WHERE id = (SELECT max(id) FROM t) FOR UPDATE",
            "SELECT b FROM t; SELECT b FROM t FOR UPDATE",
            "SELECT b FROM t WHERE note = ';' FOR UPDATE; UPDATE t SET b = 1",
            "UPDATE t SET b = 1",
            "SELECT b FROM t WHERE id IN (TABLE ids) FOR UPDATE",
        ] {
            assert!(dependencies(text).is_none(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

        #[test]
        fn no_quoted_text_hides_a_name(name in "[a-cä`'\" .(\\\\]{1,8}", text in "[a-c`'\" ,(\\\\]{0,8}", has_escapes: bool) {
            let quoted = format!("`{}`", name.replace('`', "``"));
            let text = if has_escapes { text.replace('\\', "\\\\").replace('\'', "\\'") } else { text.replace('\'', "''") };
            let tables = ["1. FROM @", "(1.) FROM @", "t.from FROM t JOIN u ON b = 1., @", "t.where FROM t JOIN (db.@)"];
            for (place, is_function) in tables.map(|place| (place, false)).into_iter().chain([("@ (1) FROM t", true)]) {
                let read = format!("SELECT '{text}', {} WHERE b = '{text}' FOR UPDATE", place.replace('@', &quoted));
                let found = dependencies(&read).unwrap();
                prop_assert!(found.iter().any(|each| each.name == name && each.is_function == is_function), "{read}");
            }
        }
    }
}
