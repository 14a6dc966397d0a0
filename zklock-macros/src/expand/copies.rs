//! Gives each attempt of `retry` its own copies of the function's arguments.
//!
//! The body is an `async move` block, which consumes the arguments that it uses. The generated code therefore
//! declares them again: it clones values, and reborrows `&mut` references. If it misses an argument, the
//! compiler reports a move in a loop, so no attempt can silently see a value that an earlier one has changed.

use proc_macro2::{Delimiter, Group, Ident, Spacing, Span, TokenStream, TokenTree};
use quote::{quote, quote_spanned};
use syn::{
    FnArg, Pat, PatIdent, PatType, Receiver, ReceiverKind, Type,
    ext::IdentExt,
    visit_mut::{self, VisitMut},
};

use super::{
    Expansion,
    spans::{for_errors, local, respan},
};
use crate::syntax::{is_mutable, ungrouped};

impl Expansion<'_> {
    /// Returns the statements that declare the copies, and the `body` that uses those copies.
    pub(super) fn copy_arguments(&self, body: &TokenStream) -> (TokenStream, TokenStream) {
        let mut copies = TokenStream::new();
        let mut body = body.clone();
        for input in &self.sig.inputs {
            match input {
                FnArg::Receiver(receiver) => {
                    if let Some(copy) = self.copy_receiver(receiver)
                        && uses(body.clone(), "self")
                    {
                        copies.extend(copy);
                        body = rename_self(body);
                    }
                }
                FnArg::Typed(param) => copies.extend(self.copy_parameter(param, &body)),
            }
        }
        (copies, body)
    }

    /// Returns `None` for `&self`, which the body copies by itself.
    fn copy_receiver(&self, Receiver { kind, mutability, self_token, .. }: &Receiver) -> Option<TokenStream> {
        let mutable_reference = match kind {
            ReceiverKind::Reference(_, _, mutable) => Some(mutable.is_some()),
            ReceiverKind::Typed(_, ty) => reference_mutability(ty),
            _ => None,
        };
        let value = match mutable_reference {
            Some(false) => return None,
            Some(true) => quote!(&mut *#self_token),
            None => self.cloned(
                &quote_spanned!(for_errors(self_token.span)=> &#mutability #self_token),
                self_token.span,
            ),
        };
        let name = self_copy(self_token.span);
        Some(quote!(#[allow(unused_mut, unused_variables)] let #mutability #name = #value;))
    }

    fn copy_parameter(&self, param: &PatType, body: &TokenStream) -> TokenStream {
        let cfgs: Vec<_> = param.attrs.iter().filter(|attr| attr.path().is_ident("cfg")).collect();
        let is_borrowed =
            reference_mutability(&param.ty) == Some(true) && !matches!(*param.pat, Pat::Reference(_));

        let mut bindings = Bindings::default();
        bindings.visit_pat_mut(&mut (*param.pat).clone());

        let copy = |PatIdent { by_ref, mutability, ident, .. }| {
            let mutability: Option<_> = if by_ref.is_none() { mutability } else { None };
            // A mutable borrow keeps the compiler from calling the `mut` of the parameter unused.
            let borrowed = quote_spanned!(for_errors(ident.span())=> &#mutability #ident);
            let value = if is_borrowed {
                // The check for a caller's connection uses this parameter even if the body does not.
                mutability.map_or_else(|| quote!(&mut *#ident), |_| quote!(&mut **#borrowed))
            } else if !uses(body.clone(), &ident.unraw().to_string()) {
                return None;
            } else {
                self.cloned(&borrowed, ident.span())
            };

            Some(quote!(#(#cfgs)* #[allow(unused_mut, unused_variables)] let #mutability #ident = #value;))
        };

        bindings.0.into_iter().filter_map(copy).collect()
    }

    fn cloned(&self, reference: &TokenStream, span: Span) -> TokenStream {
        let rt = &self.rt;
        respan(&quote!(#rt::retry::RepeatableArgument::for_attempt(#reference)), span)
    }
}

/// Returns whether `ty` is `&mut` or `&`, or `None` if it is not a reference.
fn reference_mutability(ty: &Type) -> Option<bool> {
    if let Type::Reference(reference) = ungrouped(ty) { Some(is_mutable(reference)) } else { None }
}

/// A visitor that collects the variables of a pattern.
#[derive(Default)]
struct Bindings(Vec<PatIdent>);

impl VisitMut for Bindings {
    fn visit_pat_ident_mut(&mut self, binding: &mut PatIdent) {
        self.0.push(binding.clone());
        visit_mut::visit_pat_ident_mut(self, binding);
    }
}

/// Returns whether `tokens` may use the variable `name`, directly or in a format string. An unused argument
/// need not be `Clone`, and the path may have consumed it.
fn uses(tokens: TokenStream, name: &str) -> bool {
    let mut dots = 0;
    tokens.into_iter().any(|token| {
        let is_member = dots == 1;
        dots = if is_punct(&token, '.') { dots + 1 } else { 0 };
        match token {
            TokenTree::Ident(ident) => !is_member && ident.unraw() == name,
            TokenTree::Group(group) => uses(group.stream(), name),
            TokenTree::Literal(text) => {
                ['}', ':'].iter().any(|end| text.to_string().contains(&format!("{{{name}{end}")))
            }
            TokenTree::Punct(_) => false,
        }
    })
}

/// Replaces the variable `self` with its copy, because `let self = ..` is not allowed. In paths, imports and
/// nested functions, `self` means something else and stays.
fn rename_self(tokens: TokenStream) -> TokenStream {
    let mut renamed = Vec::new();
    let mut tokens = tokens.into_iter().peekable();
    while let Some(token) = tokens.next() {
        let next = tokens.peek();
        let starts_path = matches!(next, Some(TokenTree::Punct(colon)) if colon.as_char() == ':' && colon.spacing() == Spacing::Joint);

        match &token {
            TokenTree::Ident(word) if word == "self" && !starts_path => {
                renamed.push(self_copy(word.span()).into());
            }
            TokenTree::Ident(word)
                if word == "use" || word == "fn" && matches!(next, Some(TokenTree::Ident(_))) =>
            {
                renamed.push(token);
                for token in tokens.by_ref() {
                    let is_block =
                        matches!(&token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace);
                    let is_last = is_block || is_punct(&token, ';');
                    renamed.push(token);
                    if is_last {
                        break;
                    }
                }
            }
            TokenTree::Group(group) if uses(group.stream(), "self") => {
                let mut copy = Group::new(group.delimiter(), rename_self(group.stream()));
                copy.set_span(group.span());
                renamed.push(copy.into());
            }
            _ => renamed.push(token),
        }
    }

    renamed.into_iter().collect()
}

fn self_copy(span: Span) -> Ident {
    let mut copy = local("self_");
    copy.set_span(copy.span().located_at(span));
    copy
}

fn is_punct(token: &TokenTree, mark: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == mark)
}
