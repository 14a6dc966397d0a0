use proptest::{prelude::*, sample::select, test_runner::RngSeed};

use super::*;

/// These zones change their clocks at night, at midnight, or by half an hour.
const ZONES: &[&str] = &["Europe/Berlin", "America/Santiago", "America/Nuuk", "Australia/Lord_Howe"];

/// The start of 2026.
const YEAR: Timestamp = Timestamp::constant(1_767_225_600, 0);

fn field(valid: &'static [&'static str]) -> impl Strategy<Value = String> {
    prop_oneof![12 => select(valid).prop_map(str::to_owned), 1 => "[-*?/,#+@LW0-9ä]{1,5}"]
}

fn pattern() -> impl Strategy<Value = String> {
    let fields = [
        field(&["", "0", "30", "*/20"]),
        field(&["0", "30", "15,45", "*/10", "*"]),
        field(&["0", "1", "2", "23", "1-3", "2,14", "*/2", "*"]),
        field(&["*", "*", "*", "?", "L", "25-31"]),
        field(&["*", "*", "MAR-OCT"]),
        field(&["*", "*", "?", "SUN", "+SAT", "0#L"]),
    ];
    fields.prop_map(|fields| fields.join(" "))
}

/// Returns a pattern whose only restriction is `text`, in the field `index`, where 0 is the second.
fn with_field(index: usize, text: &str, has_second: bool) -> String {
    let mut fields = ["*"; 6];
    fields[index] = text;
    fields[usize::from(index > 0 && !has_second)..].join(" ")
}

#[test]
fn the_syntax_of_other_schedulers_gets_a_remedy() {
    for (pattern, remedy) in [
        ("0 22-2 * * *", "write `22-23,0-2` instead"),
        ("0 3 * * fri-mon", "write `5-6,0-1` instead"),
        ("0 3 1 NOV-FEB *", "write `11-12,1-2` instead"),
        ("0 0 0 L-1 * *", "write `L` for the last day"),
        ("CRON_TZ=Europe/Berlin 0 3 * * *", "write \"0 3 * * *\", and set `zone` to \"Europe/Berlin\""),
        ("TZ=UTC @daily", "write \"@daily\""),
        ("\"0 3 * * *\"", "contains quotes"),
        ("'0 3 * * *'", "contains quotes"),
        ("0 0 3 ? * 2 *", "counts Sunday as 1"),
        ("@every 90m", "use `once_per`"),
        ("0 3 * * ? *", "comes first"),
        ("H 3 * * *", "minute (0-59)"),
    ] {
        let error = Cron::new(pattern, "UTC").unwrap_err();
        assert!(error.contains(remedy), "{error}");
    }

    for pattern in ["0 3 * * FRI-SUN", "0 3 * * 5-7", "*/60 */24 */31 */12 *"] {
        Cron::new(pattern, "UTC").unwrap();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// If two moments disagreed on their period, a job would run twice or not at all.
    #[test]
    fn periods_follow_each_other_while_the_clocks_change(
        pattern in pattern(),
        zone in select(ZONES),
        change in 0..2_usize,
        offset in -7_200_000..7_200_000_i64,
    ) {
        if let Ok(cron) = Cron::new(&pattern, zone) {
            let time = cron.zone.following(YEAR).nth(change).unwrap().timestamp().as_millisecond() + offset;
            let period = cron.find_period(time).unwrap();

            prop_assert!(period.contains(&time), "{period:?} lacks {time}");
            prop_assert_eq!(&cron.period_at(period.start), &period);
            prop_assert_eq!(&cron.period_at(period.end - 1), &period);
            prop_assert_eq!(cron.period_at(period.start - 1).end, period.start);
            prop_assert_eq!(cron.period_at(period.end).start, period.end);
        }
    }

    #[test]
    fn a_step_is_refused_only_if_it_exceeds_its_field(
        index in 0..5_usize,
        has_second: bool,
        start in select(&["*", "1", "1-9", "2,*"][..]),
        step in prop_oneof![1..100_u32, select(&[12, 13, 24, 25, 31, 32, 60, 61, 65_536][..])],
    ) {
        let pattern = with_field(index, &format!("{start}/{step}"), has_second);
        let is_too_large = step > [60, 60, 24, 31, 12][index];

        match Cron::new(&pattern, "UTC") {
            Ok(_) => prop_assert!(!is_too_large, "{pattern}"),
            Err(error) => prop_assert!(is_too_large && error.contains("`once_per`"), "{error}"),
        }
    }

    #[test]
    fn the_remedy_for_a_wrapping_range_has_its_values(
        index in 0..6_usize,
        has_second: bool,
        ends: [u16; 2],
        step in 1..4_usize,
    ) {
        let (low, count) = [(0, 60), (0, 60), (0, 24), (1, 31), (1, 12), (0, 7)][index];
        let [start, end] = ends.map(|end| end % count);
        let (start, end) = (start.max(end), start.min(end));
        prop_assume!(start != end);

        let step_text = if step == 1 { String::new() } else { format!("/{step}") };
        let range = format!("{}-{}{step_text}", low + start, low + end);
        let error = Cron::new(&with_field(index, &range, has_second), "UTC").unwrap_err();
        let remedy = error.split("write `").nth(1).and_then(|rest| rest.split('`').next()).unwrap();
        let pattern = Cron::new(&with_field(index, remedy, has_second), "UTC").unwrap().times.pattern;

        let fields =
            [pattern.seconds, pattern.minutes, pattern.hours, pattern.days, pattern.months, pattern.days_of_week];
        let mut expected: Vec<_> = (start..=end + count).step_by(step).map(|value| low + value % count).collect();
        expected.sort_unstable();
        prop_assert_eq!(fields[index].values(), expected, "{}", error);
    }

    #[test]
    fn any_text_is_a_pattern_or_is_named_in_the_error(text in "\\PC{0,12}|(\\PC{1,2} ){5,6}") {
        if let Err(error) = Cron::new(&text, "UTC") {
            prop_assert!(error.contains(&format!("{text:?}")), "{error}");
        }
    }
}
