//! Splits the text of an SQL message into its statements.

/// Returns the statements that precede the one at `index`, which wraps around at the end of `message`.
pub(super) fn before(message: &[u8], index: usize) -> &[u8] {
    const QUOTES: [&[u8]; 4] = [b"'", b"\"", b"`", b"$$"];

    let message = message.trim_ascii_end();
    let mut starts = vec![0];
    let mut open_quote = None;
    for (position, byte) in message.iter().enumerate() {
        let rest = &message[position..];
        match open_quote {
            Some(quote) if rest.starts_with(quote) => open_quote = None,
            Some(_) => {}
            None if *byte == b';' && rest.len() > 1 => starts.push(position + 1),
            None => open_quote = QUOTES.into_iter().find(|quote| rest.starts_with(quote)),
        }
    }

    &message[..starts[index % starts.len()]]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_or_final_semicolon_starts_no_statement() {
        let message = b"SELECT ';'; DO $$ a; ' $$; COMMIT; ";
        let expected = ["", "SELECT ';';", "SELECT ';'; DO $$ a; ' $$;", ""];
        assert_eq!([0, 1, 2, 3].map(|index| before(message, index)), expected.map(str::as_bytes));
    }
}
