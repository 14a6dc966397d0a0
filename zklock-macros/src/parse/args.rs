//! Parses the options of the attribute, without looking at the function.

use proc_macro2::{Ident, Span, TokenStream, TokenTree};
use syn::{
    Expr, ExprPath, LitStr, Token,
    ext::IdentExt,
    parenthesized,
    parse::{ParseStream, Parser},
    token::Paren,
};

use crate::{
    errors::{Errors, suggestion},
    parse::{
        at_least::AtLeast,
        blocking::Blocking,
        java,
        kind::KindArg,
        once::OnceArgs,
        path::PathArg,
        retry::RetryArgs,
        until_commit::UntilCommit,
        values::{Limit, equals, flag, function, limit, string, timeout, ungrouped, value},
    },
};

const OPTIONS: [&str; 21] = [
    "path",
    "fair",
    "read",
    "write",
    "permits",
    "ttl",
    "timeout",
    "wait",
    "at_least",
    "blocking",
    "transactional",
    "retry",
    "retry_if",
    "until_commit",
    "once",
    "same",
    "keep",
    "name",
    "locks",
    "on_error",
    "crate",
];
const TRANSACTIONAL: [&str; 5] = ["pool", "isolation", "unfenced", "requires_new", "commit_if"];

/// The options in the parentheses of `#[zk_lock(..)]`, as the user wrote them.
#[derive(Default)]
pub(crate) struct Args {
    pub(crate) path: Option<PathArg>,
    /// Whether the user wrote a path, even one that failed to parse. This prevents a second error
    /// that reports the path as missing.
    pub(crate) path_seen: bool,
    pub(crate) fair: Option<bool>,
    pub(crate) kind: Option<KindArg>,
    pub(crate) timeout: Limit,
    /// Whether the user wrote a `timeout`, even one that failed to parse.
    pub(crate) timeout_seen: bool,
    pub(crate) wait: Limit,
    pub(crate) blocking: Option<Blocking>,
    pub(crate) at_least: Option<AtLeast>,
    pub(crate) transactional: Option<Transactional>,
    pub(crate) retry: RetryArgs,
    pub(crate) until_commit: Option<UntilCommit>,
    pub(crate) once: OnceArgs,
    pub(crate) locks: Option<Expr>,
    pub(crate) on_error: Option<ExprPath>,
    pub(crate) krate: Option<syn::Path>,
}

pub(crate) struct Transactional {
    /// The span of the word `transactional`.
    pub(crate) span: Span,
    pub(crate) pool: Option<Expr>,
    pub(crate) isolation: Option<Isolation>,
    pub(crate) unfenced: bool,
    pub(crate) requires_new: Option<Ident>,
    pub(crate) commit_if: Option<ExprPath>,
}

pub(crate) struct Isolation {
    /// The name of the matching variant of `__private::Isolation`.
    pub(crate) level: &'static str,
    pub(crate) span: Span,
}

impl Args {
    pub(crate) fn parse(tokens: TokenStream, errors: &mut Errors) -> Self {
        let mut args = Self::default();
        let parser = |input: ParseStream<'_>| {
            entries(input, errors, |key, input, errors| args.option(key, input, errors))
        };
        if let Err(error) = parser.parse2(tokens) {
            errors.push(error);
        }
        args
    }

    fn option(&mut self, key: &Key, input: ParseStream<'_>, errors: &mut Errors) -> syn::Result<()> {
        let Key::Word(key) = key else {
            if !input.peek(LitStr) {
                return Err(input.error(format!("expected one of `{}`", OPTIONS.join("`, `"))));
            }
            self.path_seen = true;
            return Err(input.error("the path is missing its option name; write `path = \"/orders/{id}\"`"));
        };
        match key.to_string().as_str() {
            "path" => {
                self.path_seen = true;
                self.path = Some(PathArg::parse(key, input)?);
            }
            "fair" => self.fair = Some(flag(key, input)?),
            "timeout" => {
                self.timeout_seen = true;
                self.timeout = timeout(key, input)?;
            }
            "blocking" => self.blocking.insert(Blocking::new(key)).parse(input)?,
            "wait" => self.wait = limit(key, input)?,
            "at_least" => self.at_least = Some(AtLeast::parse(key, input)?),
            "transactional" => self.transactional.insert(Transactional::new(key)).parse(input, errors)?,
            "retry" | "retry_if" => self.retry.option(key, input)?,
            "until_commit" => self.until_commit = Some(UntilCommit::parse(key, input)?),
            "once" | "same" | "keep" | "name" => self.once.option(key, input)?,
            "locks" => self.locks = Some(value(key, input, "the `Locks` to use, such as `self.locks`")?),
            "on_error" => self.on_error = Some(function(key, input)?),
            "crate" => {
                const WHAT: &str = "`crate` takes the path of zklock, such as `crate = my_crate::zklock`";
                let span = equals(key, input, WHAT)?;
                let path = input.call(syn::Path::parse_mod_style);
                self.krate = Some(path.map_err(|_| syn::Error::new(span, WHAT))?);
            }
            "read" | "write" | "permits" | "ttl" => {
                self.kind = Some(KindArg::parse(key, input, self.kind.as_ref())?);
            }
            unknown @ ("pool" | "isolation" | "unfenced" | "requires_new" | "commit_if") => {
                let message = format!(
                    "`{unknown}` is an option of `transactional`; write `transactional({unknown}{})`",
                    match unknown {
                        "unfenced" | "requires_new" => "",
                        _ => " = ..",
                    }
                );
                return Err(syn::Error::new(key.span(), message));
            }
            unknown => {
                self.path_seen |= java::PATH_OPTIONS.contains(&unknown);
                let message = format!("unknown option `{unknown}`{}", correction(unknown, &OPTIONS));
                return Err(syn::Error::new(key.span(), message));
            }
        }
        Ok(())
    }
}

impl Transactional {
    fn new(key: &Ident) -> Self {
        Self {
            span: key.span(),
            pool: None,
            isolation: None,
            unfenced: false,
            requires_new: None,
            commit_if: None,
        }
    }

    /// Returns `true` if the `pool` option names the parameter `name`, directly or by reference.
    pub(crate) fn joins(&self, name: &str) -> bool {
        let pool = self.pool.as_ref().map(|pool| match ungrouped(pool) {
            Expr::Reference(reference) => &reference.expr,
            pool => pool,
        });
        matches!(pool, Some(Expr::Path(path)) if path.path.is_ident(name))
    }

    fn parse(&mut self, input: ParseStream<'_>, errors: &mut Errors) -> syn::Result<()> {
        if input.peek(Paren) {
            let content;
            parenthesized!(content in input);
            entries(&content, errors, |key, input, _| self.option(key, input))?;
        } else if input.peek(Token![=]) {
            return Err(input.error(
                "`transactional` takes no value; write `transactional`, or \
                 `transactional(..)` with options",
            ));
        }
        Ok(())
    }

    fn option(&mut self, key: &Key, input: ParseStream<'_>) -> syn::Result<()> {
        let Key::Word(key) = key else {
            return Err(input.error(format!("expected one of `{}`", TRANSACTIONAL.join("`, `"))));
        };
        match key.to_string().as_str() {
            "pool" => {
                self.pool =
                    Some(value(key, input, "the pool that provides the connection, such as `self.db`")?);
            }
            "isolation" => self.isolation = Some(Isolation::parse(key, input)?),
            "unfenced" => self.unfenced = flag(key, input)?,
            "requires_new" => self.requires_new = flag(key, input)?.then(|| key.clone()),
            "commit_if" => self.commit_if = Some(function(key, input)?),
            "retry" | "retry_if" => {
                let message =
                    format!("`{key}` is not an option of `transactional`; write `{key} = .., transactional`");
                return Err(syn::Error::new(key.span(), message));
            }
            unknown => {
                let message = format!(
                    "unknown option `{unknown}` of `transactional`{}",
                    correction(unknown, &TRANSACTIONAL)
                );
                return Err(syn::Error::new(key.span(), message));
            }
        }
        Ok(())
    }
}

impl Isolation {
    const LEVELS: [(&str, &str); 4] = [
        ("read uncommitted", "ReadUncommitted"),
        ("read committed", "ReadCommitted"),
        ("repeatable read", "RepeatableRead"),
        ("serializable", "Serializable"),
    ];

    fn parse(key: &Ident, input: ParseStream<'_>) -> syn::Result<Self> {
        let names = Self::LEVELS.map(|(name, _)| name);
        let expr: Expr = value(key, input, &format!("one of `\"{}\"`", names.join("\"`, `\"")))?;
        let Some(text) = string(&expr) else {
            let message = format!("`isolation` takes one of `\"{}\"`", names.join("\"`, `\""));
            return Err(syn::Error::new_spanned(expr, message));
        };
        let given = text.value().to_lowercase().replace(['_', '-'], " ");
        if let Some((_, level)) = Self::LEVELS.iter().find(|(name, _)| *name == given) {
            return Ok(Self { level, span: text.span() });
        }
        let message = format!("unknown isolation level `{}`{}", text.value(), suggestion(&given, &names));
        Err(syn::Error::new(text.span(), message))
    }
}

/// Returns the end of the error message about the option `unknown`.
fn correction(unknown: &str, known: &[&str]) -> String {
    java::advice(unknown).map_or_else(|| suggestion(unknown, known), str::to_owned)
}

/// The first token of an entry in a list of options.
enum Key {
    Word(Ident),
    /// The entry does not start with an identifier. The parser has not consumed its first token.
    Other,
}

/// Parses a comma-separated list of options, calling `entry` for each one.
///
/// When an entry fails to parse, this function records the error and continues after the next
/// comma, so the user sees all errors in one build.
fn entries(
    input: ParseStream<'_>,
    errors: &mut Errors,
    mut entry: impl FnMut(&Key, ParseStream<'_>, &mut Errors) -> syn::Result<()>,
) -> syn::Result<()> {
    let mut seen: Vec<Ident> = Vec::new();
    while !input.is_empty() {
        let key =
            if input.peek(Ident::peek_any) { Key::Word(input.call(Ident::parse_any)?) } else { Key::Other };
        if let Key::Word(key) = &key {
            if seen.contains(key) {
                errors.at(key, format!("`{key}` is set more than once; remove the duplicate"));
            }
            seen.push(key.clone());
        }
        let mut result = entry(&key, input, errors);
        if result.is_ok() && !input.is_empty() && !input.peek(Token![,]) {
            result = Err(input.error("expected `,` before the next option"));
        }
        if let Err(error) = result {
            errors.push(error);
            while !input.is_empty() && !input.peek(Token![,]) {
                input.parse::<TokenTree>()?;
            }
        }
        if !input.is_empty() {
            input.parse::<Token![,]>()?;
        }
    }
    Ok(())
}
