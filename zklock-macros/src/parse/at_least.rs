//! The option `at_least`, which keeps the lock taken after the function has returned.

use proc_macro2::{Ident, Span};
use syn::parse::ParseStream;

use crate::{
    errors::Errors,
    parse::{
        until_commit::UntilCommit,
        values::{Limit, limit},
    },
};

pub(crate) struct AtLeast {
    /// The span of the option's name.
    span: Span,
    period: Limit,
}

impl AtLeast {
    pub(crate) fn parse(key: &Ident, input: ParseStream<'_>) -> syn::Result<Self> {
        Ok(Self { span: key.span(), period: limit(key, input)? })
    }

    /// Returns the period, and reports an option that ties the lock to a transaction.
    pub(crate) fn plan(
        self,
        is_transactional: bool,
        until_commit: Option<&UntilCommit>,
        errors: &mut Errors,
    ) -> Limit {
        let conflict = match until_commit {
            _ if is_transactional => "transactional",
            Some(UntilCommit::Enclosing | UntilCommit::Given(_)) => "until_commit",
            Some(UntilCommit::Never(_)) | None => return self.period,
        };
        let message = format!(
            "`at_least` cannot be combined with `{conflict}`, whose lock ends with the transaction; to commit \
             at most once in a period, use `once` and `keep`, as in `once, keep = \"30s\"`"
        );
        errors.on(self.span, message);
        self.period
    }
}

#[cfg(test)]
mod tests {
    use syn::parse::Parser;

    use super::*;

    #[test]
    fn no_message_offers_none_as_an_unlimited_period() {
        for value in ["= \"99999999999999999999h\"", "= none"] {
            for key in ["at_least", "wait"] {
                let parse = |input: ParseStream<'_>| limit(&Ident::new(key, Span::call_site()), input);
                let message = parse.parse_str(value).map(drop).unwrap_err().to_string();
                assert_eq!(message.ends_with("for no limit"), key == "wait", "{message}");
            }
        }
    }
}
