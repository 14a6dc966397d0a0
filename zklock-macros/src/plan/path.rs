//! Checks the path of the lock, or each path of a list.

use syn::{Expr, Pat, Signature};

use super::template::{Part, Template};
use crate::{
    errors::Errors,
    parse::{
        injected::Injected,
        path::{PathArg, Repeat},
    },
};

pub(crate) enum Path {
    Template(Template),
    Expression(Expr),
    List(Vec<(Path, Option<Repeat>)>),
    /// The function has `#[transactional]`, and locks nothing.
    NoLock,
}

impl Path {
    /// `item` is the pattern of the `for` that follows the path in a list, if there is one.
    pub(super) fn new(
        path: PathArg,
        item: Option<&Pat>,
        sig: &Signature,
        injected: &Injected,
        errors: &mut Errors,
    ) -> Self {
        match path {
            PathArg::Template(text) => Self::Template(Template::parse(&text, item, sig, injected, errors)),
            PathArg::Expression(path) => Self::Expression(path),
            PathArg::List(paths) => {
                let mut seen = Vec::new();
                for path in &paths {
                    let (PathArg::Template(text), None) = path else { continue };
                    if seen.contains(&text.value()) {
                        errors.at(
                            text,
                            "this path appears twice in the list; remove it or use a \
                             different argument in it",
                        );
                    }
                    seen.push(text.value());
                }

                let element = |(path, repeat): (_, Option<Repeat>)| {
                    (
                        Self::new(path, repeat.as_ref().map(|repeat| &repeat.pat), sig, injected, errors),
                        repeat,
                    )
                };
                Self::List(paths.into_iter().map(element).collect())
            }
        }
    }

    /// Returns `true` if every call locks the same paths.
    pub(super) fn is_constant(&self) -> bool {
        match self {
            Self::Template(template) => {
                template.segments.iter().flatten().all(|part| matches!(part, Part::Text(_)))
            }
            Self::Expression(_) => false,
            Self::NoLock => true,
            Self::List(paths) => paths.iter().all(|(path, _)| path.is_constant()),
        }
    }
}
