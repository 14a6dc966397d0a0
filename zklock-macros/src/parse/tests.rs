//! Checks that the messages and the documentation agree with the table of options.

use std::{fs, path::Path};

use proc_macro2::TokenStream;

use super::options::{self, OPTIONS, TRANSACTIONAL, names};
use crate::errors::Errors;

const REFERENCE: &str = "reference/attribute.md";

#[test]
fn a_typo_of_any_option_gets_a_suggestion() {
    let outer = names(OPTIONS).into_iter().map(|name| (name, format!("{name}x")));
    let inner = names(TRANSACTIONAL).into_iter().map(|name| (name, format!("transactional({name}x)")));
    for (name, typo) in outer.chain(inner) {
        let mut errors = Errors::default();
        options::parse(typo.parse().unwrap(), &mut errors);
        let message = errors.append_to(TokenStream::new()).to_string();
        assert!(message.contains(&format!("did you mean `{name}`?")), "{message}");
    }
}

#[test]
fn the_reference_names_every_option() {
    assert_names_every_option(&read(&format!("docs/{REFERENCE}")));
}

/// rustdoc shows the text on the re-export, followed by the text on the macro itself.
#[test]
fn the_rustdoc_names_every_option() {
    let mut text = attributes_of("pub use zklock_macros::zk_lock;", "src/lib.rs");
    if text.contains(&format!("\"{REFERENCE}\"")) {
        text += &read(&format!("docs/{REFERENCE}"));
    }
    text += &attributes_of("pub fn zk_lock(", "zklock-macros/src/lib.rs");
    assert_names_every_option(&text);
}

fn assert_names_every_option(text: &str) {
    let mut missing = [names(OPTIONS), names(TRANSACTIONAL)].concat();
    missing.retain(|name| !text.contains(&format!("`{name}`")) && !text.contains(&format!("`{name} =")));
    assert!(missing.is_empty(), "the text does not name {missing:?}");
}

/// Returns the doc comments and attributes above `item`, from the last line to the first.
fn attributes_of(item: &str, file: &str) -> String {
    let source = read(file);
    let (before, _) = source.split_once(item).unwrap();
    before.lines().rev().take_while(|line| line.starts_with(['/', '#'])).collect()
}

fn read(file: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file)).unwrap()
}
