//! Generates code that lets rust-analyzer understand the inside of the attribute.
//!
//! Each option becomes the import of a documented constant, which gives it completion and a hover.
//! Each template becomes a format string, in which rust-analyzer finds and renames arguments.
//! `scripts/check-editor` tests both in a real rust-analyzer.

use std::{env, sync::LazyLock};

use proc_macro2::{Ident, Literal, TokenStream, TokenTree};
use quote::quote;
use syn::LitStr;

use crate::parse::{
    args::{Args, Macro},
    once::OnceArgs,
    options::{Definition, ONCE, OPTIONS, TRANSACTIONAL},
    path::{PathArg, Repeat},
    without_lock,
};

/// Returns statements for the start of the function, or nothing if the compiler runs the macro.
/// `written` has the tokens of the options, which need not be valid.
pub(crate) fn hints(written: TokenStream, args: &Args) -> TokenStream {
    if !is_host() {
        return TokenStream::new();
    }

    let known = match args.attribute {
        Macro::Lock => OPTIONS,
        Macro::Transactional => without_lock::OPTIONS,
    };
    let options = imports(written, known);
    let path = args.path.as_ref().map(path);
    let once = args.once.as_ref().map(|(_, args)| once(args));
    let skip = args.skip.iter().flat_map(|(_, names)| names);
    quote!(#options if false { #path #once #(let _ = &#skip;)* })
}

/// Returns `true` if the macro runs in `rust-analyzer-proc-macro-srv` instead of the compiler.
///
/// `cfg(rust_analyzer)` cannot replace this check. It cannot select spans, and it would need an
/// `allow(unexpected_cfgs)`, which is an error in a crate that forbids that lint.
pub(super) fn is_host() -> bool {
    static IS_HOST: LazyLock<bool> = LazyLock::new(|| {
        let program = env::current_exe().unwrap_or_default();
        program.file_name().is_some_and(|name| name.to_string_lossy().starts_with("rust-analyzer"))
    });
    *IS_HOST
}

/// Generates a block that declares the `known` options and imports the `written` ones. `crate` gets
/// no hint, because a keyword cannot name a constant.
fn imports<T>(written: TokenStream, known: &[Definition<T>]) -> TokenStream {
    let constants = known.iter().filter_map(|Definition { name, summary, .. }| {
        let name: Ident = syn::parse_str(name).ok()?;
        Some(quote!(#[doc = #summary] pub const #name: () = ();))
    });

    let tokens: Vec<_> = written.into_iter().collect();
    let is_comma = |token: &TokenTree| matches!(token, TokenTree::Punct(mark) if mark.as_char() == ',');
    let uses = tokens.split(is_comma).filter_map(|entry| {
        let (key, value) = entry.split_first()?;
        let key: Ident = syn::parse2(quote!(#key)).ok()?;
        let inner = match value {
            [TokenTree::Group(list)] if key == "transactional" => Some(imports(list.stream(), TRANSACTIONAL)),
            [TokenTree::Group(list)] if key == "once" => Some(imports(list.stream(), ONCE)),
            // The comma was inside a value, as in `convert::<A, B>`.
            [TokenTree::Punct(mark), ..] if mark.as_char() != '=' => return None,
            _ => None,
        };
        Some(quote!(use options::#key as _; #inner))
    });

    quote!({ #[allow(non_upper_case_globals)] mod options { #(#constants)* } #(#uses)* })
}

fn path(written: &PathArg) -> TokenStream {
    let element = |(element, repeat): &(PathArg, Option<Repeat>)| {
        let hint = path(element);
        match (element, repeat) {
            // The variable of the loop may hide an argument, whose rename must not reach the path.
            (PathArg::Template(_), Some(Repeat { pat, items })) => quote!(for #pat in #items { #hint }),
            _ => hint,
        }
    };
    match written {
        PathArg::Template(text) => template(text),
        PathArg::Expression(_) => TokenStream::new(),
        PathArg::List(elements) => elements.iter().map(element).collect(),
    }
}

fn once(args: &OnceArgs) -> TokenStream {
    let templates = args.key.iter().chain(&args.same).map(template);
    let skip = &args.skip;
    quote!(#(#templates)* #(let _ = &#skip;)*)
}

fn template(text: &LitStr) -> TokenStream {
    let Ok(mut literal) = format_string(&text.token().to_string()).parse::<Literal>() else {
        return TokenStream::new();
    };
    literal.set_span(text.span());
    quote!(::core::format_args!(#literal);)
}

/// Replaces `{order.id}` with `{order}` and spaces, so that every argument keeps its position.
///
/// The spaces must follow the brace. Inside the braces, a rename would overwrite `.id` too, and the
/// function would take another lock. A placeholder in any other form becomes spaces, so a rename
/// leaves it alone and the macro reports the unknown argument.
fn format_string(source: &str) -> String {
    let mut text = String::new();
    for piece in source.split_inclusive('}') {
        let Some((before, inside)) = piece.strip_suffix('}').and_then(|piece| piece.split_once('{')) else {
            text.push_str(piece);
            continue;
        };
        let end = text.len() + piece.len();
        let argument = inside.split_once('.').map_or(inside, |(argument, _)| argument);
        text.push_str(before);
        if !argument.is_empty() && argument.chars().all(|c| c.is_alphanumeric() || c == '_') {
            text.extend(["{", argument, "}"]);
        }
        text.push_str(&" ".repeat(end - text.len()));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::options::names;

    #[test]
    fn the_hints_offer_every_option_that_is_not_a_keyword() {
        let hints = imports(quote!(transactional(), once()), OPTIONS).to_string();
        for name in [names(OPTIONS), names(TRANSACTIONAL), names(ONCE)].concat() {
            assert_eq!(hints.contains(&format!("const {name} :")), name != "crate", "{name}");
        }
    }

    #[test]
    fn a_rename_can_reach_only_the_argument_of_a_placeholder() {
        for (written, expected) in [
            ("/a.b/{id}", "/a.b/{id}"),
            ("/{order.id()}/{id}", "/{order}     /{id}"),
            ("/{order.ß}/\\u{e9}{id}", "/{order}   /\\u{e9}{id}"),
            ("/{order .id}/{r#type}", "/           /        "),
            ("/{order.", "/{order."),
        ] {
            assert_eq!(format_string(written), expected);
        }
    }
}
