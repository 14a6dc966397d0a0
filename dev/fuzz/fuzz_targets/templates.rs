//! Fuzzes the parsers of the templates in `path`, `key` and `same`.

#![no_main]

#[path = "../../../zklock-macros/src/errors.rs"]
mod errors;
#[path = "../../../zklock-macros/src/plan/template/mod.rs"]
mod template;

use proc_macro2::Span;
use syn::{LitStr, Signature, parse_quote};
use zklock_runtime::LockPath;

use self::{
    errors::Errors,
    parse::injected::Injected,
    template::{Part, Template},
};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let signature: Signature = parse_quote!(async fn pay(&self, id: u64, order: &Order));
    let (source, injected) = (LitStr::new(text, Span::call_site()), Injected);
    template::parse_key(&source, &signature, &injected, &mut Errors::default());

    let mut errors = Errors::default();
    let path = Template::parse(&source, None, &signature, &injected, &mut errors);
    // At run time, only the length of a filled template is checked. The macro must therefore refuse
    // all other text that `LockPath` would refuse.
    let filled = fill(&path);
    if errors.is_empty() && filled.len() <= 480 {
        assert!(LockPath::new(&filled).is_ok(), "{filled:?} is invalid");
    }
});

/// Returns the path that `template` yields if every value is 7.
fn fill(template: &Template) -> String {
    let mut path = String::new();
    for segment in &template.segments {
        path.push('/');
        path.extend(segment.iter().map(|part| if let Part::Text(text) = part { text.as_str() } else { "7" }));
    }
    path
}

/// Describes a function without `#[tx]` and `#[guard]` parameters. The real module depends on most of
/// the macro crate.
mod parse {
    pub(crate) mod injected {
        pub(crate) struct Injected;
        pub(crate) enum Param {}

        impl Injected {
            pub(crate) fn params(&self) -> impl Iterator<Item = &Param> {
                std::iter::empty()
            }
        }

        impl Param {
            pub(crate) fn binds(&self, _name: &syn::Ident) -> bool {
                match *self {}
            }
        }
    }
}
