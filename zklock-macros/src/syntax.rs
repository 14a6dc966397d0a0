//! Answers the questions about types and tokens that all three steps ask.

use proc_macro2::{TokenStream, TokenTree};
use syn::{Expr, Type, TypeReference, UnOp};

/// Returns `true` if `reference` is a `&mut` reference.
pub(crate) fn is_mutable(reference: &TypeReference) -> bool {
    reference.mutability.is_some()
}

/// Strips the invisible group that `macro_rules!` puts around a `$t:ty` fragment.
pub(crate) fn ungrouped(ty: &Type) -> &Type {
    match ty {
        Type::Group(group) => ungrouped(&group.elem),
        ty => ty,
    }
}

/// Returns `true` if `ty` is a path that ends with `name`.
pub(crate) fn is_named(ty: &Type, name: &str) -> bool {
    last_segment(ty).is_some_and(|last| last == name)
}

pub(crate) fn last_segment(ty: &Type) -> Option<String> {
    match ungrouped(ty) {
        Type::Path(path) => path.path.segments.last().map(|last| last.ident.to_string()),
        _ => None,
    }
}

/// Strips the borrows and dereferences from `expr`, so that `&mut *tx` gives `tx`.
pub(crate) fn place(expr: &Expr) -> &Expr {
    match expr {
        Expr::Group(inner) => place(&inner.expr),
        Expr::Paren(inner) => place(&inner.expr),
        Expr::Reference(inner) => place(&inner.expr),
        Expr::Unary(inner) if matches!(inner.op, UnOp::Deref(_)) => place(&inner.expr),
        _ => expr,
    }
}

/// Returns `true` if `tokens` contain the identifier or punctuation mark `word`, at any depth.
pub(crate) fn mentions(tokens: TokenStream, word: &str) -> bool {
    tokens.into_iter().any(|token| match token {
        TokenTree::Ident(name) => name == word,
        TokenTree::Punct(mark) => word.chars().eq([mark.as_char()]),
        TokenTree::Group(group) => mentions(group.stream(), word),
        TokenTree::Literal(_) => false,
    })
}
