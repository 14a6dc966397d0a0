//! Limits how much input a message repeats.

/// The length in characters up to which a value is shown whole. Every valid lock path fits.
const LONGEST_VALUE: usize = 480;

/// The length in characters up to which a message is shown whole. A path and the definition of a table fit.
const LONGEST_MESSAGE: usize = 1400;

/// Returns `value`, or only its start and its end if it is long.
pub fn excerpt(value: &str) -> String {
    without_middle(value, LONGEST_VALUE)
}

/// Shortens a message that may quote input at any position, as those of drivers do. SQL that follows
/// a colon and a line break stays whole, because the reader has to run it.
pub fn bounded(message: &str) -> String {
    let (prose, sql) = message.split_at(message.find(":\n").unwrap_or(message.len()));
    without_middle(prose, LONGEST_MESSAGE) + sql
}

fn without_middle(text: &str, limit: usize) -> String {
    if text.chars().nth(limit).is_none() {
        return text.to_owned();
    }
    let kept = limit / 4;
    let (start, end) = (text.floor_char_boundary(kept), text.floor_char_boundary(text.len() - kept));
    format!("{}[{} bytes omitted]{}", &text[..start], end - start, &text[end..])
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default()
        })]

        #[test]
        fn only_long_text_is_shortened(piece in "\\PC{1,9}", count in 0..500_usize) {
            let text = piece.repeat(count);
            prop_assert!(excerpt(&text).chars().count() <= LONGEST_VALUE);
            prop_assert_eq!(excerpt(&text) == text, text.chars().count() <= LONGEST_VALUE);
            let with_sql = format!("run this:\n{text}");
            prop_assert_eq!(bounded(&with_sql), with_sql);
        }
    }
}
