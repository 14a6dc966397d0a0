//! Parses the templates of paths and idempotency keys, such as `"/orders/{order.id}"`.
//!
//! `Parser` splits a template into text and placeholders, and resolves each placeholder to a
//! parameter of the function. `Template` then checks the rules for lock paths that do not depend on
//! the values, so that an accepted template gives a valid path for every non-blank value (G11).
//! `foreign_placeholder` refuses text such as `:id`, where the user probably meant `{id}`.

mod foreign_placeholder;

use proc_macro2::{Ident, Span};
use syn::{Expr, FnArg, LitStr, Pat, Signature, parse::Parse};

use crate::{
    errors::{Errors, suggestion},
    parse::injected::Injected,
};

/// A path with placeholders, such as `/orders/{order.id}`.
pub(crate) struct Template {
    /// The span of the string literal.
    pub(crate) span: Span,
    pub(crate) segments: Vec<Vec<Part>>,
}

pub(crate) enum Part {
    Text(String),
    Value {
        /// The source text between the braces, such as `order.id`.
        name: String,
        value: Expr,
    },
}

impl Template {
    /// Parses a path. Its placeholders can name the parameters of `sig` and the variables of `item`,
    /// which is the pattern of a `for` in a list of paths.
    pub(crate) fn parse(
        source: &LitStr,
        item: Option<&Pat>,
        sig: &Signature,
        injected: &Injected,
        errors: &mut Errors,
    ) -> Self {
        let text = source.value();
        let span = source.span();

        let mut names = Vec::new();
        if let Some(item) = item {
            bindings(item, &mut names);
        }
        // A variable of the `for` shadows a parameter with the same name.
        let visible: Vec<_> = self::names(sig).into_iter().filter(|name| !names.contains(name)).collect();
        let item_names = names.len();
        names.extend(visible);

        let mut parser = Parser { what: "path", span, names: &names, injected, errors };
        let segments = parser.segments(&text);

        let uses_item = |part: &Part| {
            matches!(part, Part::Value { value, .. }
            if root(&mut value.clone()).is_some_and(|root| names[..item_names].contains(root)))
        };
        if item.is_some() && errors.is_empty() && !segments.iter().flatten().any(uses_item) {
            errors.on(
                span,
                "this path is the same for every item; use the variable of the `for` in a placeholder",
            );
        }

        if let Some(message) = foreign_placeholder::find(&segments, &names) {
            errors.on(span, message);
        }

        let this = Self { span, segments };
        this.check(&text, names.first(), errors);
        this
    }

    /// Checks the rules for lock paths that do not depend on the placeholder values. `LockPath`
    /// checks the remaining rules at run time.
    fn check(&self, text: &str, argument: Option<&Ident>, errors: &mut Errors) {
        let mut report = |message: &str| errors.on(self.span, message);

        if !text.starts_with('/') {
            report(&format!("a lock path must start with `/`; write \"/{text}\""));
        }
        if let [.., last] = &*self.segments
            && last.is_empty()
        {
            if self.segments.len() == 1 {
                report("the root path cannot be locked; add a name after the `/`");
            } else {
                report("a lock path cannot end with `/`; remove the trailing slash");
            }
        }

        let inner = self.segments.split_last().map_or(&[][..], |(_, inner)| inner);
        if inner.iter().any(Vec::is_empty) {
            report("a lock path cannot have an empty segment; remove the extra `/`");
        }
        for segment in &self.segments {
            check_segment(segment, argument, &mut report);
        }

        if let Some([Part::Text(first)]) = self.segments.first().map(Vec::as_slice)
            && first == "zookeeper"
        {
            report("`/zookeeper` is reserved by the ZooKeeper server; choose another first segment");
        }
    }
}

/// Parses the template of `key` or `same`. It has placeholders like a path, but `/` is ordinary
/// text in it.
pub(crate) fn parse_key(
    source: &LitStr,
    sig: &Signature,
    injected: &Injected,
    errors: &mut Errors,
) -> Vec<Part> {
    let span = source.span();
    let names = names(sig);
    let mut parser = Parser { what: "key", span, names: &names, injected, errors };

    // `segments` strips one leading slash. Adding one here preserves a slash at the start of the
    // key.
    let segments = parser.segments(&format!("/{}", source.value()));

    let mut parts: Vec<Part> = Vec::new();
    for (index, segment) in segments.into_iter().enumerate() {
        let slash = (index > 0).then(|| Part::Text("/".to_owned()));
        for part in slash.into_iter().chain(segment) {
            match (parts.last_mut(), part) {
                (Some(Part::Text(before)), Part::Text(text)) => before.push_str(&text),
                (_, part) => parts.push(part),
            }
        }
    }

    for pair in parts.windows(2) {
        if let [Part::Value { name: left, .. }, Part::Value { name: right, .. }] = pair {
            errors.on(span, adjacent("key", left, right));
        }
    }
    if parts.iter().any(|part| matches!(part, Part::Text(text) if text.contains('\\'))) {
        errors.on(span, "`\\` is reserved for escaping values; remove it from the template");
    }

    parts
}

fn adjacent(what: &str, left: &str, right: &str) -> String {
    format!(
        "`{{{left}}}` and `{{{right}}}` have no separator, so different values could give the \
         same {what}; write `{{{left}}}-{{{right}}}`"
    )
}

fn check_segment(segment: &[Part], argument: Option<&Ident>, report: &mut impl FnMut(&str)) {
    if let [Part::Text(text)] = segment
        && (text == "." || text == "..")
    {
        report(&format!("a lock path cannot have the relative segment `{text}`; write the full path"));
    }
    if let [Part::Text(text), ..] = segment
        && text.starts_with("_c_")
    {
        report("the prefix `_c_` is reserved for the entries of a lock's queue; choose another name");
    }

    for pair in segment.windows(2) {
        if let [Part::Value { name: left, .. }, Part::Value { name: right, .. }] = pair {
            report(&adjacent("path", left, right));
        }
    }

    for part in segment {
        let Part::Text(text) = part else { continue };
        if let Some(reserved) = text.chars().find(|c| matches!(c, '%' | '~')) {
            let hint = if reserved == '%' { argument } else { None };
            let hint = hint.map(|name| format!(", or insert an argument with `{{{name}}}`"));
            report(&format!(
                "`{reserved}` is reserved for escaped and shortened values; remove it from the path{}",
                hint.unwrap_or_default()
            ));
        }

        if let Some(control) = text.chars().find(|&c| is_forbidden(c)) {
            report(&format!(
                "a lock path cannot contain {control:?}, because ZooKeeper rejects that \
                 character; remove it"
            ));
        }

        for reserved in ["-lock-", "__READ__", "__WRIT__"] {
            if text.contains(reserved) {
                report(&format!(
                    "`{reserved}` is reserved for the entries of a lock's queue; choose \
                     another name"
                ));
            }
        }
    }
}

/// Returns `true` if ZooKeeper rejects the character `c` in a path.
///
/// ZooKeeper checks UTF-16 code units and rejects surrogates, which excludes every character above
/// U+FFFF. The runtime's `LockPath` applies the same rule.
fn is_forbidden(c: char) -> bool {
    matches!(c, '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)
}

struct Parser<'a> {
    /// The noun that error messages use for the template: "path" or "key".
    what: &'static str,
    span: Span,
    names: &'a [Ident],
    injected: &'a Injected,
    errors: &'a mut Errors,
}

impl Parser<'_> {
    fn segments(&mut self, text: &str) -> Vec<Vec<Part>> {
        let mut segments = vec![Vec::new()];
        let mut literal = String::new();

        // Moves the pending literal text into the current segment. This runs before each slash and
        // placeholder, and at the end.
        let flush = |literal: &mut String, segments: &mut Vec<Vec<Part>>| {
            if !literal.is_empty()
                && let Some(segment) = segments.last_mut()
            {
                segment.push(Part::Text(std::mem::take(literal)));
            }
        };

        let mut rest = text.strip_prefix('/').unwrap_or(text);
        while let Some(c) = rest.chars().next() {
            let doubled = rest.starts_with("{{") || rest.starts_with("}}");
            rest = &rest[if doubled { 2 } else { c.len_utf8() }..];

            match c {
                '/' => {
                    flush(&mut literal, &mut segments);
                    segments.push(Vec::new());
                }
                // `{{` and `}}` are not escapes here. `LockPath::new` rejects braces, so a path
                // that contained them could not be parsed again.
                '{' | '}' if doubled => {
                    let what = if self.what == "path" { "a lock path" } else { "a key" };
                    self.report(&format!(
                        "{what} cannot contain literal braces; use single braces, as in \
                         `{{id}}`, to insert an argument"
                    ));
                    literal.push('?');
                }
                '}' => self.report("unmatched `}`; remove it or add the opening `{`"),
                '{' => {
                    let Some((name, after)) = rest.split_once('}') else {
                        self.report("unmatched `{`; close the placeholder with `}`");
                        literal.push('{');
                        break;
                    };
                    rest = after;

                    flush(&mut literal, &mut segments);
                    match (self.value(name), segments.last_mut()) {
                        (Some(value), Some(segment)) => {
                            segment.push(Part::Value { name: name.to_owned(), value });
                        }
                        // The placeholder was reported as invalid. A stand-in character prevents a
                        // second error about an empty segment.
                        _ => literal.push('?'),
                    }
                }
                c => literal.push(c),
            }
        }

        flush(&mut literal, &mut segments);
        segments
    }

    fn value(&mut self, name: &str) -> Option<Expr> {
        // The tokens get the location of the literal but the hygiene of the macro. With the
        // literal's own hygiene, the compiler would suggest replacing the whole literal when a
        // field name is misspelled.
        let here = LitStr::new(name, Span::call_site().located_at(self.span));
        let Ok(mut value) = here.parse_with(Expr::parse) else {
            let advice =
                if self.what == "key" { "; `same` compares a list or a struct by its JSON" } else { "" };
            self.report(&format!(
                "`{{{name}}}` is not a valid placeholder; put the name of an argument in the \
                 braces, without a format specifier{advice}"
            ));
            return None;
        };

        let Some(root) = root(&mut value) else {
            self.report(&format!(
                "`{{{name}}}` is not a supported placeholder; use an argument, one of its \
                 fields, or a method call without arguments"
            ));
            return None;
        };

        if self.injected.params().any(|param| param.binds(root)) {
            self.report(&format!(
                "`{root}` is only available in the body, so the {} cannot use it; \
                 use an argument that the caller passes",
                self.what
            ));
            return None;
        }

        // A `macro_rules!` macro and its caller can each declare a parameter with this name.
        // Hygiene keeps the two apart, but the placeholder would be ambiguous.
        if self.names.iter().filter(|known| *known == root).count() > 1 {
            self.report(&format!(
                "more than one argument is called `{root}`; rename the argument that your macro adds"
            ));
            return None;
        }

        if let Some(known) = self.names.iter().find(|known| *known == root) {
            // The identifier takes the hygiene of the parameter, because the template and the
            // parameter may come from different macros.
            root.set_span(self.span.resolved_at(known.span()));
            return Some(value);
        }

        let known: Vec<String> = self.names.iter().map(ToString::to_string).collect();
        let known: Vec<&str> = known.iter().map(String::as_str).collect();
        let suggestion = match &*known {
            [] => "; the function has no arguments".to_owned(),
            known => suggestion(&root.to_string(), known),
        };
        self.report(&format!("unknown argument `{root}` in the placeholder `{{{name}}}`{suggestion}"));
        None
    }

    fn report(&mut self, message: &str) {
        self.errors.on(self.span, message);
    }
}

/// Returns the variable that a placeholder starts with: `order` for `order.id` or `order.id()`.
/// Returns `None` for an expression that placeholders do not allow.
fn root(value: &mut Expr) -> Option<&mut Ident> {
    match value {
        Expr::Path(path) if path.qself.is_none() && path.path.get_ident().is_some() => {
            path.path.segments.first_mut().map(|first| &mut first.ident)
        }
        Expr::Field(field) => root(&mut field.base),
        Expr::MethodCall(call) if call.args.is_empty() => root(&mut call.receiver),
        _ => None,
    }
}

/// Returns the names of all variables that the parameters of `sig` bind, including `self`.
pub(crate) fn names(sig: &Signature) -> Vec<Ident> {
    let mut names = Vec::new();
    for input in &sig.inputs {
        match input {
            FnArg::Receiver(receiver) => names.push(Ident::new("self", receiver.self_token.span)),
            FnArg::Typed(param) => {
                let before = names.len();
                bindings(&param.pat, &mut names);

                // Parameters with `#[cfg]` may be alternatives that share a name. Only one of them
                // is compiled, so the name is listed once.
                if param.attrs.iter().any(|attr| attr.path().is_ident("cfg")) {
                    let others = names.split_off(before);
                    names.extend(others.into_iter().filter(|name| !names.contains(name)).collect::<Vec<_>>());
                }
            }
        }
    }

    names
}

pub(super) fn bindings(pat: &Pat, names: &mut Vec<Ident>) {
    match pat {
        Pat::Ident(pat) => {
            names.push(pat.ident.clone());
            if let Some((_, inner)) = &pat.subpat {
                bindings(inner, names);
            }
        }
        Pat::Tuple(pat) => pat.elems.iter().for_each(|pat| bindings(pat, names)),
        Pat::TupleStruct(pat) => pat.elems.iter().for_each(|pat| bindings(pat, names)),
        Pat::Struct(pat) => pat.fields.iter().for_each(|field| bindings(&field.pat, names)),
        Pat::Slice(pat) => pat.elems.iter().for_each(|pat| bindings(pat, names)),
        Pat::Reference(pat) => bindings(&pat.pat, names),
        Pat::Paren(pat) => bindings(&pat.pat, names),
        Pat::Type(pat) => bindings(&pat.pat, names),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Display;

    use proptest::{prelude::*, test_runner::RngSeed};
    use syn::parse_quote;
    use zklock::{__private as runtime, LockPath};

    use super::*;

    fn template(text: &str) -> Option<Template> {
        template_of(text, &parse_quote!(fn f(id: u64, order: Order)))
    }

    /// Parses `text` as a path template, or returns `None` if the macro would report an error.
    fn template_of(text: &str, sig: &Signature) -> Option<Template> {
        let mut errors = Errors::default();
        let literal = LitStr::new(text, Span::call_site());
        let template = Template::parse(&literal, None, sig, &Injected::default(), &mut errors);
        errors.is_empty().then_some(template)
    }

    fn leak<T>(values: Vec<T>) -> &'static [T] {
        Box::leak(values.into_boxed_slice())
    }

    /// Builds the path as the generated code does, with `value` for every placeholder.
    fn fill(template: &Template, value: &str) -> Result<LockPath, zklock::Error> {
        let mut values: Vec<&dyn Display> = Vec::new();
        let segments = template.segments.iter().map(|segment| {
            let parts = segment.iter().map(|part| match part {
                Part::Text(text) => runtime::Part::Text(text.clone().leak()),
                Part::Value { name, .. } => {
                    values.push(&value);
                    runtime::Part::Value(name.clone().leak())
                }
            });
            leak(parts.collect())
        });
        let segments = leak(segments.collect());
        runtime::path(segments, &values)
    }

    #[test]
    fn only_text_that_looks_like_a_placeholder_is_refused() {
        let named = [":id", "row-:id", ":id.json", "*id", "$id", "a#order.id", "<id>", "<id..>", "[id]"];
        for segment in named.into_iter().chain([":number", "<number>", "<int:number>", "{order}/:number"]) {
            assert!(template(&format!("/a/{segment}")).is_none(), "{segment}");
        }

        let separators = ["stock:id", "shop::order", "{order}:id", "12:30", ":8080", "[::1]", "$SYS", "#1"];
        for segment in separators.into_iter().chain(["${id}", "{id}/:id", "{id}/{order}/:meta"]) {
            assert!(template(&format!("/a/{segment}")).is_some(), "{segment}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        /// The runtime relies on this property: it checks only the length of a path that it builds
        /// from a template.
        #[test]
        fn g11_an_accepted_template_gives_a_path_for_every_value(
            text in "/(a|[.~%:-]|\\{id\\}|\\{order.id\\}|_c_|_|c_|-lock-|__READ__|zookeeper|/|/|\\PC){0,6}",
            value in "[a-z./_ -]{0,5}[a-z.]",
        ) {
            if let Some(template) = template(&text) {
                let path = fill(&template, &value);
                prop_assert!(path.is_ok(), "{:?}", path);
                prop_assert!(LockPath::new(path.unwrap().as_str()).is_ok());
            }
        }

        /// The generated text omits `%` and `~`. `LockPath::new` accepts them in encoded values,
        /// but templates reserve them.
        #[test]
        fn text_alone_is_accepted_where_it_is_a_path(
            text in "/?(a|[.:-]|_c_|-lock-|__WRIT__|zookeeper|/|\u{0}|\u{e000}|\u{fff0}|😀|[^%~{}]){0,6}",
        ) {
            let template = template_of(&text, &parse_quote!(fn f()));
            prop_assert_eq!(template.is_some(), LockPath::new(&text).is_ok(), "{:?}", text);
        }

        #[test]
        fn braces_are_read_or_refused(text in "/[{}a.()/ ]{0,8}") {
            if let Some(template) = template(&text) {
                prop_assert!(fill(&template, "7").is_ok());
            }
        }
    }
}
