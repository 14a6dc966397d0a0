//! Parses durations in the notation of the `zk_lock` attribute. Unlike the attribute, the command
//! also accepts `0` without a unit.

use std::time::Duration;

/// The longest accepted duration. The limit ensures that adding a duration to an `Instant` cannot
/// overflow.
const LONGEST: Duration = Duration::from_hours(24 * 3650);

/// Parses a duration such as `30s`, `250ms`, `1.5h` or `1m 30s`. Only zero may omit the unit.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    let mut rest = text.trim();
    if rest == "0" {
        return Ok(Duration::ZERO);
    }

    let mut total = Duration::ZERO;
    loop {
        let (number, after) = split(rest, |c| c.is_ascii_digit() || c == '.');
        let count: f64 = number.parse().map_err(|_| "write a duration such as 30s, 250ms or 1h30m")?;
        let (unit, after) = split(after, char::is_alphabetic);
        let seconds = match unit {
            "ms" => count / 1000.0,
            "s" => count,
            "m" => count * 60.0,
            "h" => count * 3600.0,
            "d" => count * 86_400.0,
            "" => return Err(format!("{number:.40} has no unit; use ms, s, m, h or d")),
            _ => return Err(format!("{unit:.40} is not a unit of time; use ms, s, m, h or d")),
        };

        total = total.saturating_add(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX));
        if total > LONGEST {
            return Err("the longest supported duration is 3650d".to_owned());
        }

        if after.is_empty() {
            return Ok(total);
        }
        rest = after;
    }
}

/// Parses a duration that must not be zero.
pub(crate) fn positive(text: &str) -> Result<Duration, String> {
    let duration = parse(text)?;
    if duration.is_zero() { Err("the duration must be longer than zero".to_owned()) } else { Ok(duration) }
}

/// Splits `text` after the leading characters that match, and drops the white space that follows.
fn split(text: &str, matches: impl Fn(char) -> bool) -> (&str, &str) {
    let (head, tail) = text.split_at(text.find(|c| !matches(c)).unwrap_or(text.len()));
    (head, tail.trim_start())
}
