//! Parses the duration literals of the attribute at compile time.

use std::time::Duration;

const UNITS: [(&str, Duration); 5] = [
    ("ms", Duration::from_millis(1)),
    ("s", Duration::from_secs(1)),
    ("m", Duration::from_mins(1)),
    ("h", Duration::from_hours(1)),
    ("d", Duration::from_hours(24)),
];
const NAMES: &str = "`ms`, `s`, `m`, `h` or `d`";

/// The end of the message for a duration that overflows. The caller adds the advice that fits its option.
pub(crate) const TOO_LONG: &str = "is too long for a duration";

/// Parses a duration such as `5s`, `250ms`, `0.5s` or `1m 30s`. The error is a message for the
/// user.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    let mut total = Duration::ZERO;
    let mut rest = text.trim();
    if rest.is_empty() {
        return Err("the duration is empty; write one such as `\"5s\"`".to_owned());
    }

    while !rest.is_empty() {
        let (number, after) = split(rest, |c| c.is_ascii_digit() || c == '.');
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if whole.is_empty() && fraction.is_empty() || fraction.contains('.') {
            return Err(format!(
                "`{text}` is not a valid duration; write one such as `5s`, `250ms`, `0.5s` or \
                 `1m 30s`"
            ));
        }

        let (unit, after) = split(after.trim_start(), char::is_alphabetic);
        let Some((_, one)) = UNITS.iter().find(|(name, _)| *name == unit) else {
            return Err(match unit {
                "" => missing_unit(number, after),
                other => format!("unknown time unit `{other}`; use {NAMES}"),
            });
        };

        total = format!("0{whole}")
            .parse()
            .ok()
            .and_then(|count| one.checked_mul(count))
            .and_then(|part| total.checked_add(part)?.checked_add(fraction_of(*one, fraction)))
            .ok_or_else(|| format!("`{text}` {TOO_LONG}"))?;
        rest = after.trim_start();
    }

    Ok(total)
}

/// Explains why `number` is not followed by a unit. `after` is the text that follows it.
fn missing_unit(number: &str, after: &str) -> String {
    match after.chars().next() {
        Some(',') => {
            format!("`{number}` is followed by a comma; write a fraction with a point, as in `1.5s`")
        }
        Some('_') => format!("`{number}` is followed by an underscore; write the digits without separators"),
        Some(':') => format!("`{number}` is followed by a colon; give each part a unit, as in `1m 30s`"),
        _ => format!("`{number}` has no unit; use {NAMES}"),
    }
}

/// Multiplies `one` by the decimal fraction `0.<digits>`, using integer arithmetic. Digits that are
/// worth less than a nanosecond are ignored.
fn fraction_of(one: Duration, digits: &str) -> Duration {
    let mut unit = one;
    digits.bytes().fold(Duration::ZERO, |sum, digit| {
        unit /= 10;
        sum + unit * u32::from(digit - b'0')
    })
}

fn split(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !belongs(c)).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn units_add_up() {
        assert_eq!(parse("5s"), Ok(Duration::from_secs(5)));
        assert_eq!(parse(" 1m 30s "), Ok(Duration::from_secs(90)));
        assert_eq!(parse("1h1ms"), Ok(Duration::from_millis(3_600_001)));
        assert_eq!(parse("2d"), Ok(Duration::from_hours(48)));
        assert_eq!(parse("0s"), Ok(Duration::ZERO));
    }

    #[test]
    fn fractions_are_exact() {
        assert_eq!(parse("0.5s"), Ok(Duration::from_millis(500)));
        assert_eq!(parse("1.25h"), Ok(Duration::from_mins(75)));
        assert_eq!(parse("0.3d"), Ok(Duration::from_mins(432)));
        assert_eq!(parse("0.000001ms"), Ok(Duration::from_nanos(1)));
    }

    #[test]
    fn the_spellings_of_the_command_are_accepted() {
        for text in ["1 s", ".5s 500 ms", "1.s"] {
            assert_eq!(parse(text), Ok(Duration::from_secs(1)), "{text}");
        }
    }

    #[test]
    fn the_rest_is_refused() {
        for text in ["", "5", "s", "5 5s", "5sec", "-5s", ".s", "1.5", "1.2.3s", "99999999999999999d", "5s x"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        /// The parts of a duration may come in any order, with or without spaces between them.
        #[test]
        fn parts_add_up(parts in prop::collection::vec((0..10_000_u32, 0..UNITS.len(), 0..3_usize), 1..6)) {
            let texts = parts.iter().map(|(count, unit, spaces)| {
                format!("{count}{}{}", UNITS[*unit].0, " ".repeat(*spaces))
            });
            let text = texts.collect::<Vec<_>>().concat();
            let sum: Duration = parts.iter().map(|(count, unit, _)| UNITS[*unit].1 * *count).sum();
            prop_assert_eq!(parse(&text), Ok(sum));
        }

        /// The message names the typing mistake, and does not claim that the unit is missing.
        #[test]
        fn a_typing_mistake_is_named(count in 0..10_000_u32, unit in 0..UNITS.len(), blank in "[ \t\u{a0}]{1,2}") {
            let unit = UNITS[unit].0;
            for (text, cause) in [
                (format!("{count}{blank}seconds"), "unknown time unit `seconds`".to_owned()),
                (format!("{count}{}", unit.to_uppercase()), "unknown time unit".to_owned()),
                (format!("{count},5{unit}"), "comma".to_owned()),
                (format!("{count}_000{unit}"), "underscore".to_owned()),
                (format!("{count}:30"), "colon".to_owned()),
            ] {
                prop_assert!(parse(&text).is_err_and(|message| message.contains(&cause)), "{}", text);
            }
        }

        #[test]
        fn milliseconds_are_read_as_a_fraction_of_seconds(millis in 0..100_000_u64) {
            let text = format!("{}.{:03}s", millis / 1000, millis % 1000);
            prop_assert_eq!(parse(&text), Ok(Duration::from_millis(millis)));
        }

        /// The parser never panics, and every error message contains an example or a hint in
        /// backticks.
        #[test]
        fn anything_else_gets_a_message(text in "[0-9. a-zµ-]{0,12}") {
            if let Err(message) = parse(&text) {
                prop_assert!(message.contains('`'), "{}", message);
            }
        }
    }
}
