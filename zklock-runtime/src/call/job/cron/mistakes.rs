//! Finds the patterns that the parser would misread, or would refuse without a remedy.

use std::ops::RangeInclusive;

/// One field of a pattern.
struct Field {
    unit: &'static str,
    values: RangeInclusive<u32>,
    /// The names of the values, from the lowest one on.
    names: &'static [&'static str],
}

const MONTHS: &[&str] = &["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"];
const WEEKDAYS: &[&str] = &["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];

const FIELDS: [Field; 6] = [
    Field { unit: "seconds", values: 0..=59, names: &[] },
    Field { unit: "minutes", values: 0..=59, names: &[] },
    Field { unit: "hours", values: 0..=23, names: &[] },
    Field { unit: "days", values: 1..=31, names: &[] },
    Field { unit: "months", values: 1..=12, names: MONTHS },
    Field { unit: "weekdays", values: 0..=6, names: WEEKDAYS },
];

/// Returns a relative clause that names the first mistake in `fields`, and says what to write.
pub(super) fn find(fields: &[&str]) -> Option<String> {
    if fields.iter().any(|field| field.contains(['"', '\''])) {
        return Some("which contains quotes; remove them".to_owned());
    }

    let (first, rest) = fields.split_first()?;
    if let Some(("CRON_TZ" | "TZ", zone)) = first.split_once('=') {
        return Some(format!(
            "which starts with a zone; write {:?}, and set `zone` to {zone:?}",
            rest.join(" ")
        ));
    }
    if first.eq_ignore_ascii_case("@every") {
        return Some("which is an interval; use `once_per` instead of `cron`".to_owned());
    }

    match fields.len() {
        5 | 6 => {
            let mut pairs = FIELDS[6 - fields.len()..].iter().zip(fields);
            pairs.find_map(|(field, text)| text.split(',').find_map(|item| field.find_mistake(item)))
        }
        7 => Some(
            "which has seven fields; remove the last one if it is a year. Quartz also counts Sunday as 1 instead of \
             0, so write weekdays as names, such as `MON`"
                .to_owned(),
        ),
        _ => None,
    }
}

impl Field {
    /// Checks one item of the field's list.
    fn find_mistake(&self, item: &str) -> Option<String> {
        let Self { unit, values, .. } = self;
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        let step: usize = step.parse().ok().filter(|&step| step > 0)?;

        // A step starts again with each round of its field, so `*/90` would match minute 0 of every hour.
        let count = values.clone().count();
        if step > count {
            return Some(format!(
                "whose step of {step} exceeds the {count} {unit} after which that field starts again; use `once_per` \
                 for such an interval"
            ));
        }

        let (start, end) = range.split_once('-')?;
        if *unit == "days" && start.eq_ignore_ascii_case("L") {
            return Some(format!(
                "whose `{item}` is not supported; write `L` for the last day, or run the job daily and check the date \
                 in its body"
            ));
        }

        // Sunday can also end a range, as in `FRI-SUN`.
        let start = self.value_of(start)?;
        let last = self.value_of(end).filter(|&last| last < start && !end.eq_ignore_ascii_case("SUN"))?;
        let matches = (start..=*values.end()).chain(*values.start()..=last).step_by(step);
        let remedy = if step == 1 {
            format!("{start}-{},{}-{last}", values.end(), values.start())
        } else {
            matches.map(|value| value.to_string()).collect::<Vec<_>>().join(",")
        };
        Some(format!("whose range `{item}` passes the end of the {unit}; write `{remedy}` instead"))
    }

    fn value_of(&self, text: &str) -> Option<u32> {
        let named = self.values.clone().zip(self.names).find(|(_, name)| name.eq_ignore_ascii_case(text));
        named
            .map(|(value, _)| value)
            .or_else(|| text.parse().ok())
            .filter(|value| self.values.contains(value))
    }
}
