mod look_alike;

use proc_macro2::{Ident, Span};
use syn::{Expr, FnArg, LitStr, Pat, Signature, parse::Parse};

use crate::{
    errors::{Errors, Warning, suggestion},
    injected::Injected,
};

/// A path with placeholders, such as `/orders/{order.id}`.
pub(crate) struct Template {
    /// The literal's place.
    pub(crate) span: Span,
    pub(crate) segments: Vec<Vec<Part>>,
    /// It holds text that looks like a placeholder.
    pub(crate) warning: Option<Warning>,
}

pub(crate) enum Part {
    Text(String),
    Value {
        /// What stands between the braces.
        name: String,
        value: Expr,
    },
}

impl Template {
    pub(crate) fn parse(source: &LitStr, sig: &Signature, injected: &Injected, errors: &mut Errors) -> Self {
        let (text, span) = (source.value(), source.span());
        let names = names(sig);
        let mut reader = Reader { what: "path", span, names: &names, injected, errors };
        let segments = reader.segments(&text);
        let warning = look_alike::find(&segments, &names).map(|(written, meant)| Warning {
            name: "one_lock_for_all_values",
            span,
            message: format!(
                "`{written}` is plain text, so that all calls share one lock; did you mean `{{{meant}}}`? If not, write \
                 `#[allow(deprecated)]` above the function"
            ),
        });
        let this = Self { span, segments, warning };
        this.check(&text, names.first(), errors);
        this
    }

    /// With `{}` in the place of each value: what it is, whatever the arguments are called.
    pub(crate) fn without_values(&self) -> String {
        let mut text = String::new();
        for segment in &self.segments {
            text.push('/');
            for part in segment {
                text.push_str(if let Part::Text(text) = part { text } else { "{}" });
            }
        }
        text
    }

    /// The rules for paths, as far as they can be broken without knowing the values. `LockPath` knows the rest.
    fn check(&self, text: &str, argument: Option<&Ident>, errors: &mut Errors) {
        let mut wrong = |message: &str| errors.on(self.span, message);
        if !text.starts_with('/') {
            wrong(&format!("a lock path is absolute: \"/{text}\""));
        }
        if let [.., last] = &*self.segments
            && last.is_empty()
        {
            if self.segments.len() == 1 {
                wrong("a lock path has a name behind its `/`: the root cannot be locked");
            } else {
                wrong("a lock path does not end with `/`");
            }
        }
        let inner = self.segments.split_last().map_or(&[][..], |(_, inner)| inner);
        if inner.iter().any(Vec::is_empty) {
            wrong("a lock path has no empty segment: one `/` is missing its name");
        }
        for segment in &self.segments {
            check_segment(segment, argument, &mut wrong);
        }
        if let Some([Part::Text(first)]) = self.segments.first().map(Vec::as_slice)
            && first == "zookeeper"
        {
            wrong("`/zookeeper` belongs to the server itself; choose another first segment");
        }
    }
}

/// A text with placeholders that is no path: the key of a call that happens once.
pub(crate) fn text(source: &LitStr, sig: &Signature, injected: &Injected, errors: &mut Errors) -> Vec<Part> {
    let span = source.span();
    let names = names(sig);
    let mut reader = Reader { what: "key", span, names: &names, injected, errors };
    // Behind a slash that is taken away.
    let segments = reader.segments(&format!("/{}", source.value()));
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
        errors.on(span, "`\\` is reserved: it marks what was escaped in a value");
    }
    parts
}

fn adjacent(what: &str, left: &str, right: &str) -> String {
    format!(
        "nothing stands between `{{{left}}}` and `{{{right}}}`, so different values would give one {what}; write \
         `{{{left}}}-{{{right}}}`"
    )
}

fn check_segment(segment: &[Part], argument: Option<&Ident>, wrong: &mut impl FnMut(&str)) {
    if let [Part::Text(text)] = segment
        && (text == "." || text == "..")
    {
        wrong(&format!("a lock path is not relative: it has no segment `{text}`"));
    }
    if let [Part::Text(text), ..] = segment
        && text.starts_with("_c_")
    {
        wrong("a segment that begins with `_c_` looks like a contender for a lock; choose another name");
    }
    for pair in segment.windows(2) {
        if let [Part::Value { name: left, .. }, Part::Value { name: right, .. }] = pair {
            wrong(&adjacent("path", left, right));
        }
    }
    for part in segment {
        let Part::Text(text) = part else { continue };
        if let Some(reserved) = text.chars().find(|c| matches!(c, '%' | '~')) {
            let hint = argument.filter(|_| reserved == '%');
            let hint = hint.map(|name| format!("; the value of an argument is written `{{{name}}}`"));
            wrong(&format!(
                "`{reserved}` is reserved: it marks what was escaped or shortened in a value{}",
                hint.unwrap_or_default()
            ));
        }
        if let Some(control) = text.chars().find(|&c| is_refused(c)) {
            wrong(&format!("ZooKeeper does not take the character {control:?} in a path"));
        }
        for look in ["-lock-", "__READ__", "__WRIT__"] {
            if text.contains(look) {
                wrong(&format!("`{look}` looks like a contender for a lock; choose another name"));
            }
        }
    }
}

/// ZooKeeper's rule, which looks at UTF-16 units: so everything past U+FFFF is out too. The same stands in the
/// runtime's `path.rs`.
fn is_refused(c: char) -> bool {
    matches!(c, '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)
}

struct Reader<'a> {
    /// What is made of it.
    what: &'static str,
    span: Span,
    names: &'a [Ident],
    injected: &'a Injected,
    errors: &'a mut Errors,
}

impl Reader<'_> {
    fn segments(&mut self, text: &str) -> Vec<Vec<Part>> {
        let mut segments = vec![Vec::new()];
        let mut literal = String::new();
        // A `take` of the literal in front of whatever is no more of it.
        let flush = |literal: &mut String, segments: &mut Vec<Vec<Part>>| {
            if let (false, Some(segment)) = (literal.is_empty(), segments.last_mut()) {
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
                // As text it would be refused where the path is used again: `LockPath::new` takes it for a mistake.
                '{' | '}' if doubled => {
                    let what = if self.what == "path" { "a lock path" } else { "a key" };
                    self.wrong(&format!(
                        "{what} has no braces of its own; `{{id}}` is the value of an argument"
                    ));
                    literal.push('?');
                }
                '}' => self.wrong("unmatched `}`"),
                '{' => {
                    let Some((name, after)) = rest.split_once('}') else {
                        self.wrong("unmatched `{`");
                        literal.push('{');
                        break;
                    };
                    rest = after;
                    flush(&mut literal, &mut segments);
                    match (self.value(name), segments.last_mut()) {
                        (Some(value), Some(segment)) => {
                            segment.push(Part::Value { name: name.to_owned(), value });
                        }
                        // Reported; something must stand in its place, so that no more is said about the segment.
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
        // The literal's place and our hygiene: with that of the user's literal, the compiler would propose to replace
        // the whole literal by the field that it thinks was meant.
        let here = LitStr::new(name, Span::call_site().located_at(self.span));
        let Ok(mut value) = here.parse_with(Expr::parse) else {
            self.wrong(&format!("`{{{name}}}` is not the name of an argument"));
            return None;
        };
        let Some(root) = root(&mut value) else {
            self.wrong(&format!(
                "`{{{name}}}` may only be an argument, a field of one or a method without arguments"
            ));
            return None;
        };
        if self.injected.params().any(|param| param.binds(root)) {
            self.wrong(&format!(
                "`{root}` is there only once the lock is held, so the {} cannot be made of it",
                self.what
            ));
            return None;
        }
        // Two that a macro and its user have called alike are two to the compiler, and one to whoever reads the path.
        if self.names.iter().filter(|known| *known == root).count() > 1 {
            self.wrong(&format!(
                "more than one argument is called `{root}`: rename the one that the macro adds"
            ));
            return None;
        }
        if let Some(known) = self.names.iter().find(|known| *known == root) {
            // The hygiene of the parameter: the two may come from different macros.
            root.set_span(self.span.resolved_at(known.span()));
            return Some(value);
        }
        let known: Vec<String> = self.names.iter().map(ToString::to_string).collect();
        let known: Vec<&str> = known.iter().map(String::as_str).collect();
        let suggestion = match &*known {
            [] => "; the function has no arguments".to_owned(),
            known => suggestion(&root.to_string(), known),
        };
        self.wrong(&format!("no argument `{root}` for `{{{name}}}`{suggestion}"));
        None
    }

    fn wrong(&mut self, message: &str) {
        self.errors.on(self.span, message);
    }
}

/// The `order` of `order.id` or `order.id()`.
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

/// What the parameters bind.
fn names(sig: &Signature) -> Vec<Ident> {
    let mut names = Vec::new();
    for input in &sig.inputs {
        match input {
            FnArg::Receiver(receiver) => names.push(Ident::new("self", receiver.self_token.span)),
            FnArg::Typed(param) => {
                let before = names.len();
                bindings(&param.pat, &mut names);
                // There are alternatives then, of which one is left.
                if param.attrs.iter().any(|attr| attr.path().is_ident("cfg")) {
                    let others = names.split_off(before);
                    names.extend(others.into_iter().filter(|name| !names.contains(name)).collect::<Vec<_>>());
                }
            }
        }
    }
    names
}

fn bindings(pat: &Pat, names: &mut Vec<Ident>) {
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

    /// `None` if it is refused.
    fn template(text: &str) -> Option<Template> {
        let mut errors = Errors::default();
        let sig = parse_quote!(fn f(id: u64, order: Order));
        let literal = LitStr::new(text, Span::call_site());
        let template = Template::parse(&literal, &sig, &Injected::default(), &mut errors);
        errors.is_empty().then_some(template)
    }

    fn leak<T>(values: Vec<T>) -> &'static [T] {
        Box::leak(values.into_boxed_slice())
    }

    /// As the expansion does it, with `value` for each placeholder.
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

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        /// The runtime counts on it: it looks at the length alone.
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

        /// `%` and `~` are for values that were encoded.
        #[test]
        fn text_alone_is_accepted_where_it_is_a_path(
            text in "/?(a|[.:-]|_c_|-lock-|__WRIT__|zookeeper|/|\u{0}|\u{e000}|\u{fff0}|😀|[^%~{}]){0,6}",
        ) {
            prop_assert_eq!(template(&text).is_some(), LockPath::new(&text).is_ok(), "{:?}", text);
        }

        #[test]
        fn braces_are_read_or_refused(text in "/[{}a.()/ ]{0,8}") {
            if let Some(template) = template(&text) {
                prop_assert!(fill(&template, "7").is_ok());
            }
        }
    }
}
