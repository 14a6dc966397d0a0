//! Keeps the attribute's rustdoc equal to the first part of its page in the manual.
//!
//! The rustdoc has to be a copy. The published macro crate does not contain the manual, and an
//! editor does not show the documentation of a re-export.

use std::{env, fs, path::Path};

use crate::manual::map_links;

/// The heading of the first section that only the manual has.
const END: &str = "## Paths\n";

const FOOTER: &str = "## Further details

The manual continues with [paths](#paths), [the guard](#the-guard), [return types](#return-types)
and [the supported functions](#supported-functions).
";

#[test]
fn the_rustdoc_of_the_attribute_matches_the_manual() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |file| fs::read_to_string(root.join(file)).unwrap().replace("\r\n", "\n");
    let source = read("src/lib.rs");
    let (before, after) = source.split_at(source.find("#[proc_macro_attribute]").unwrap());
    let code: String = before.split_inclusive('\n').filter(|line| !line.starts_with("///")).collect();
    let expected = code + &doc_comment(&read("../docs/reference/attribute.md")) + after;
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(root.join("src/lib.rs"), expected).unwrap();
    } else {
        assert!(source == expected, "edit the manual's page, and run this test with UPDATE_GOLDEN=1");
    }
}

fn doc_comment(page: &str) -> String {
    let (_title, text) = page.split_once("\n\n").unwrap();
    let (shared, _) = text.split_once(END).unwrap();
    // The title is gone, so each heading moves up one level.
    let text = map_links(&[shared, FOOTER].concat(), link).replace("\n##", "\n#");
    text.lines().map(|line| format!("/// {line}").trim_end().to_owned() + "\n").collect()
}

/// Links to the rendered page, because this crate cannot name the modules of `zklock`.
fn link(label: &str, target: &str) -> String {
    let (file, anchor) = target.split_at(target.find('#').unwrap_or(target.len()));
    let page = match file.strip_prefix("../") {
        Some(page) => page,
        None if file.is_empty() => "reference/attribute",
        None => &format!("reference/{file}"),
    };
    let module = page.trim_end_matches(".md").replace('-', "_");
    format!("[{label}](../zklock/manual/{module}/index.html{anchor})")
}
