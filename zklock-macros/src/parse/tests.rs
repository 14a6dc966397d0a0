//! Checks that the messages and the documentation agree with the table of options.

use std::{fs, path::Path};

use proc_macro2::TokenStream;

use super::options::{self, ONCE, OPTIONS, TRANSACTIONAL, names};
use crate::errors::Errors;

#[test]
fn a_typo_of_any_option_gets_a_suggestion() {
    let outer = names(OPTIONS).into_iter().map(|name| (name, format!("{name}x")));
    let inner = names(TRANSACTIONAL).into_iter().map(|name| (name, format!("transactional({name}x)")));
    let once = names(ONCE).into_iter().map(|name| (name, format!("once({name}x)")));
    for (name, typo) in outer.chain(inner).chain(once) {
        let mut errors = Errors::default();
        options::parse(typo.parse().unwrap(), &mut errors);
        let message = errors.append_to(TokenStream::new()).to_string();
        assert!(message.contains(&format!("did you mean `{name}`?")), "{message}");
    }
}

#[test]
fn the_reference_names_every_option() {
    assert_names_every_option(&read("docs/reference/attribute.md"));
}

#[test]
fn the_rustdoc_names_every_option() {
    assert_names_every_option(&read("zklock-macros/src/lib.rs"));
}

fn assert_names_every_option(text: &str) {
    let mut missing = [names(OPTIONS), names(TRANSACTIONAL), names(ONCE)].concat();
    missing.retain(|name| ["`", " =", "("].iter().all(|end| !text.contains(&format!("`{name}{end}"))));
    assert!(missing.is_empty(), "the text does not name {missing:?}");
}

fn read(file: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file)).unwrap()
}
