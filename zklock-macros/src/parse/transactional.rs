//! The options inside `transactional(..)`, as the user wrote them.

use proc_macro2::{Ident, Span};
use syn::{Expr, ExprPath, parse::ParseStream};

use super::values::{string, value};
use crate::{errors::suggestion, syntax::place};

pub(crate) struct Transactional {
    /// The span of the option `transactional`, or of the attribute with that name.
    pub(crate) span: Span,
    pub(crate) pool: Option<Expr>,
    pub(crate) isolation: Option<Isolation>,
    pub(crate) unfenced: bool,
    pub(crate) requires_new: Option<Ident>,
    pub(crate) commit_if: Option<ExprPath>,
}

#[derive(Clone, Copy)]
pub(crate) struct Isolation {
    /// The name of the matching variant of `__private::Isolation`.
    pub(crate) level: &'static str,
}

impl Transactional {
    pub(super) fn new(span: Span) -> Self {
        Self { span, pool: None, isolation: None, unfenced: false, requires_new: None, commit_if: None }
    }

    /// Returns `true` if the `pool` option names the parameter `name`, directly or by reference.
    pub(crate) fn is_pool(&self, name: &str) -> bool {
        matches!(self.pool.as_ref().map(place), Some(Expr::Path(path)) if path.path.is_ident(name))
    }
}

impl Isolation {
    const LEVELS: [(&str, &str); 4] = [
        ("read uncommitted", "ReadUncommitted"),
        ("read committed", "ReadCommitted"),
        ("repeatable read", "RepeatableRead"),
        ("serializable", "Serializable"),
    ];

    pub(super) fn parse(key: &Ident, input: ParseStream<'_>) -> syn::Result<Self> {
        let names = Self::LEVELS.map(|(name, _)| name);
        let expr: Expr = value(key, input, &format!("one of `\"{}\"`", names.join("\"`, `\"")))?;
        let Some(text) = string(&expr) else {
            let message = format!("`isolation` takes one of `\"{}\"`", names.join("\"`, `\""));
            return Err(syn::Error::new_spanned(expr, message));
        };
        let given = text.value().to_lowercase().replace(['_', '-'], " ");
        if let Some((_, level)) = Self::LEVELS.iter().find(|(name, _)| *name == given) {
            return Ok(Self { level });
        }
        let message = format!("unknown isolation level `{}`{}", text.value(), suggestion(&given, &names));
        Err(syn::Error::new(text.span(), message))
    }
}
