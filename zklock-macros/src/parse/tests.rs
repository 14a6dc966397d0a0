//! Checks that the messages and the documentation agree with the table of options.

use std::{fs, path::Path};

use proc_macro2::TokenStream;

use super::{
    args::Macro,
    options::{self, ONCE, OPTIONS, TRANSACTIONAL, names},
    without_lock,
};
use crate::errors::Errors;

#[test]
fn a_typo_of_any_option_gets_a_suggestion() {
    let outer = names(OPTIONS).into_iter().map(|name| (name, format!("{name}x")));
    let inner = names(TRANSACTIONAL).into_iter().map(|name| (name, format!("transactional({name}x)")));
    let once = names(ONCE).into_iter().map(|name| (name, format!("once({name}x)")));
    for (name, typo) in outer.chain(inner).chain(once) {
        let message = messages(Macro::Lock, &typo);
        assert!(message.contains(&format!("did you mean `{name}`?")), "{message}");
    }

    for name in names(without_lock::OPTIONS) {
        let message = messages(Macro::Transactional, &format!("{name}x"));
        assert!(message.contains(&format!("did you mean `{name}`?")), "{message}");
    }
}

#[test]
fn an_option_that_needs_a_lock_points_to_the_other_attribute() {
    let accepted = names(without_lock::OPTIONS);
    for name in [names(OPTIONS), names(TRANSACTIONAL)].concat() {
        let needs_lock = !accepted.contains(&name) && !["skip", "transactional"].contains(&name);
        let message = messages(Macro::Transactional, name);
        assert_eq!(message.contains("#[zk_lock"), needs_lock, "{name}: {message}");
    }
}

fn messages(attribute: Macro, written: &str) -> String {
    let mut errors = Errors::default();
    options::parse(attribute, written.parse().unwrap(), &mut errors);
    errors.append_to(TokenStream::new()).to_string()
}

#[test]
fn the_reference_names_every_option() {
    let all = [names(OPTIONS), names(TRANSACTIONAL), names(ONCE)].concat();
    assert_names(&read("docs/reference/attribute.md"), all);
}

#[test]
fn the_rustdoc_names_every_option() {
    let source = read("zklock-macros/src/lib.rs");
    let (of_lock, of_transactional) = source.split_once("pub fn zk_lock").unwrap();
    assert_names(of_lock, [names(OPTIONS), names(TRANSACTIONAL), names(ONCE)].concat());
    assert_names(of_transactional, names(without_lock::OPTIONS));
}

fn assert_names(text: &str, mut missing: Vec<&str>) {
    missing.retain(|name| ["`", " =", "("].iter().all(|end| !text.contains(&format!("`{name}{end}"))));
    assert!(missing.is_empty(), "the text does not name {missing:?}");
}

fn read(file: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file)).unwrap()
}
