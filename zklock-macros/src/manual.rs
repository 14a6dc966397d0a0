//! Shows the pages of the manual in rustdoc.
//!
//! The pages in `docs/` link to each other by file name, so that the links work in the repository.
//! rustdoc shows each page as a module below `zklock::manual`, and needs the path of that module.

use std::{env, fs, path::Path};

use proc_macro2::TokenStream;
use quote::ToTokens;
use syn::LitStr;

/// Reads a page from the `docs` folder of the calling crate, and returns it as a string literal.
pub(crate) fn page(input: TokenStream) -> syn::Result<TokenStream> {
    let name: LitStr = syn::parse2(input)?;
    let page = format!("docs/{}", name.value());
    let root = env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default();
    let text = fs::read_to_string(Path::new(&root).join(&page))
        .map_err(|error| syn::Error::new(name.span(), format!("cannot read {page}: {error}")))?;
    Ok(rewrite_links(&page, &text).into_token_stream())
}

/// Points links to other pages at their modules. rustdoc cannot show any other file, so a link to
/// one becomes text that names the file. So does an image at the start of a line.
fn rewrite_links(page: &str, text: &str) -> String {
    map_links(&text.replace("\n![", "\n["), |label, target| rewrite_link(page, label, target))
}

/// Replaces each link outside of code blocks with the result of `replace(label, target)`.
pub(crate) fn map_links(text: &str, replace: impl Fn(&str, &str) -> String) -> String {
    let mut output = String::new();
    for (index, mut rest) in text.split_inclusive("```").enumerate() {
        while index % 2 == 0
            && let Some((before, link)) = rest.split_once("](")
            && let Some((before, label)) = before.rsplit_once('[')
            && let Some((target, after)) = link.split_once(')')
        {
            output.extend([before, &replace(label, target)]);
            rest = after;
        }
        output.push_str(rest);
    }
    output
}

fn rewrite_link(page: &str, label: &str, target: &str) -> String {
    if target.starts_with('#') || target.contains("://") {
        return format!("[{label}]({target})");
    }

    let (file, anchor) = target.split_at(target.find('#').unwrap_or(target.len()));
    let mut path: Vec<_> = page.split('/').collect();
    path.pop();
    for segment in file.split('/') {
        if segment == ".." {
            path.pop();
        } else {
            path.push(segment);
        }
    }

    let is_page = Path::new(file).extension().is_some_and(|extension| extension == "md");
    match path[..] {
        ["docs", section, name] if is_page && section != "internals" => {
            let module = name.trim_end_matches(".md").replace('-', "_");
            format!("[{label}](crate::manual::{section}::{module}{anchor})")
        }
        _ if label == path.join("/") => format!("`{label}` in the repository"),
        _ => format!("{label} (`{}` in the repository)", path.join("/")),
    }
}

#[cfg(test)]
mod tests {
    use super::rewrite_links;

    #[test]
    fn links_lead_to_modules_or_name_their_files() {
        for (text, expected) in [
            ("[a](sea-orm.md#errors).", "[a](crate::manual::guides::sea_orm#errors)."),
            ("`#[tx]` [a](../stores/redis.md)", "`#[tx]` [a](crate::manual::stores::redis)"),
            ("[a](#b) [c](https://docs.rs)", "[a](#b) [c](https://docs.rs)"),
            ("[a](../internals/formats.md#b)", "a (`docs/internals/formats.md` in the repository)"),
            ("[examples/a.rs](../../examples/a.rs)", "`examples/a.rs` in the repository"),
            ("[a](../operating/alerts.yml)", "a (`docs/operating/alerts.yml` in the repository)"),
            ("a\n![b](../c.png)", "a\nb (`docs/c.png` in the repository)"),
            ("```rust\nf[0](x)\n```", "```rust\nf[0](x)\n```"),
        ] {
            assert_eq!(rewrite_links("docs/guides/once.md", text), expected);
        }
    }
}
