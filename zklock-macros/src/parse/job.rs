//! The options `once_per` and `attempts`, which turn a function into a scheduled job.

use std::{ops::RangeInclusive, time::Duration};

use proc_macro2::{Ident, Span};
use syn::{Expr, ExprLit, ExprUnary, Lit, UnOp, parse::ParseStream};

use super::{
    duration,
    values::{duration_text, ungrouped, value},
};

// The runtime checks the values of expressions against the same two ranges.
const PERIODS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(366 * 24);
const ATTEMPTS: RangeInclusive<u32> = 1..=99;

/// The two options as the user wrote them. Each span is that of the option's name.
#[derive(Default)]
pub(crate) struct JobArgs {
    /// This is set even if the period failed to parse.
    pub(crate) span: Option<Span>,
    pub(crate) period: Option<Period>,
    pub(crate) attempts: Option<(Span, Expr)>,
}

pub(crate) enum Period {
    Literal(Duration),
    /// An expression that each call evaluates at run time.
    Expression(Box<Expr>),
}

pub(super) fn period(key: &Ident, input: ParseStream<'_>) -> syn::Result<Period> {
    const WHAT: &str = "a period from `\"1s\"` to `\"366d\"`, or an expression of type `Duration`";
    let period = value(key, input, WHAT)?;
    let invalid = || syn::Error::new_spanned(&period, format!("`once_per` takes {WHAT}"));
    let Some(text) = duration_text(&period) else {
        return match ungrouped(&period) {
            Expr::Lit(_) | Expr::Unary(ExprUnary { op: UnOp::Neg(_), .. }) => Err(invalid()),
            _ => Ok(Period::Expression(Box::new(period))),
        };
    };

    match duration::parse(&text) {
        Ok(length) if PERIODS.contains(&length) => Ok(Period::Literal(length)),
        Err(_) if text.contains('*') => Err(syn::Error::new_spanned(
            &period,
            "zklock schedules nothing, so `once_per` takes no cron expression; give that to your scheduler, and \
             write a period such as `\"5m\"`",
        )),
        Err(_) if text.to_lowercase().contains("mo") => Err(syn::Error::new_spanned(
            &period,
            "months differ in length, so a month is not a period; let your scheduler call the job once a month, \
             and write `once_per = \"1d\"`",
        )),
        _ => Err(invalid()),
    }
}

pub(super) fn attempts(key: &Ident, input: ParseStream<'_>) -> syn::Result<Expr> {
    const WHAT: &str = "the number of starts per period, from 1 to 99, or an expression of type `u32`";
    let attempts = value(key, input, WHAT)?;
    let is_valid = match ungrouped(&attempts) {
        Expr::Lit(ExprLit { lit: Lit::Int(number), .. }) => {
            matches!(number.suffix(), "" | "u32")
                && number.base10_parse().is_ok_and(|count| ATTEMPTS.contains(&count))
        }
        Expr::Lit(_) | Expr::Unary(ExprUnary { op: UnOp::Neg(_), .. }) => false,
        _ => true,
    };
    if !is_valid {
        return Err(syn::Error::new_spanned(attempts, format!("`attempts` takes {WHAT}")));
    }
    Ok(attempts)
}

#[cfg(test)]
mod tests {
    use syn::parse::Parser;

    use super::*;

    #[test]
    fn a_period_has_the_spellings_of_a_timeout() {
        let parser = |input: ParseStream<'_>| period(&input.parse()?, input);
        for text in ["1.5h", "90m", "5_400s", "\"1.5h\"", "\"1h 30m\""] {
            let period = parser.parse_str(&format!("once_per = {text}"));
            assert!(matches!(period, Ok(Period::Literal(length)) if length.as_secs() == 5400), "{text}");
        }
        for text in ["1.5", "0.5s", "-1.5h", "1.5f64", "\"none\""] {
            assert!(parser.parse_str(&format!("once_per = {text}")).is_err(), "{text}");
        }
    }

    #[test]
    fn a_month_gets_the_advice_for_a_monthly_job() {
        let parser = |input: ParseStream<'_>| period(&input.parse()?, input).map(drop);
        for text in ["once_per = \"1mo\"", "once_per = 1mo", "once_per = \"1 Month\""] {
            assert!(parser.parse_str(text).unwrap_err().to_string().contains("once a month"), "{text}");
        }
    }
}
