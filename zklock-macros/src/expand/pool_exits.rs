//! Keeps a `pool` expression that leaves the function from hiding an unknown outcome.
//!
//! With `retry`, each attempt evaluates `pool` again. If an earlier attempt may have committed, a `?`,
//! a `return` or a `bail!` in that expression ends the loop with that attempt's error instead. An
//! async block around the loop would also catch the exits of other macros, but it would have to capture the
//! arguments, which changes the order in which they are dropped.

use proc_macro2::{Span, TokenStream};
use quote::quote;
use syn::{
    Expr, Item, Lifetime, Macro, Stmt, Token,
    punctuated::Punctuated,
    visit_mut::{self, VisitMut},
};

use super::{Expansion, spans::local};
use crate::plan::Source;

impl Expansion<'_> {
    /// Returns the `pool` expression with a check before each exit, or `None` if it needs no check. Only a
    /// call with `once` makes another attempt after an unknown outcome.
    pub(super) fn checked_pool(&self) -> Option<Expr> {
        let Self { plan, rt, .. } = self;
        plan.retry.as_ref().and(plan.once.as_ref())?;
        let (Source::Pool(pool) | Source::Reference(pool)) = &plan.transaction.as_ref()?.source else {
            return None;
        };
        let mut pool = pool.clone();
        let mut exits = Exits { rt, is_found: false };
        exits.visit_expr_mut(&mut pool);
        exits.is_found.then_some(pool)
    }
}

/// Returns the label of the loop that makes the attempts.
pub(super) fn loop_label() -> Lifetime {
    Lifetime::new("'attempts", Span::mixed_site())
}

struct Exits<'a> {
    rt: &'a TokenStream,
    is_found: bool,
}

impl Exits<'_> {
    /// Generates an expression that yields `operand`, unless a `?` after it would hide an unknown outcome.
    fn checked(&mut self, operand: &TokenStream) -> TokenStream {
        self.is_found = true;
        let rt = self.rt;
        let label = loop_label();
        let [attempts, value, error] = ["attempts", "value", "error"].map(local);
        quote! {
            match #rt::retry::check_exit((#operand,), &mut #attempts) {
                #rt::core::result::Result::Ok(#value) => #value,
                #rt::core::result::Result::Err(#error) => break #label #rt::core::result::Result::Err(#error),
            }
        }
    }

    /// Puts a check before an `exit` that always leaves the function, as `None?` would.
    fn before(&mut self, exit: &TokenStream) -> Expr {
        let rt = self.rt;
        let check = self.checked(&quote!(#rt::core::option::Option::<()>::None));
        Expr::Verbatim(quote!({ _ = #check; #exit }))
    }
}

impl VisitMut for Exits<'_> {
    fn visit_expr_mut(&mut self, expr: &mut Expr) {
        match expr {
            // An exit inside these does not leave the function.
            Expr::Closure(_) | Expr::Async(_) | Expr::Const(_) | Expr::TryBlock(_) => {}
            Expr::Try(tried) => {
                let operand = &mut *tried.expr;
                self.visit_expr_mut(operand);
                let checked = self.checked(&quote!(#operand));
                *operand = Expr::Verbatim(quote!((#checked)));
            }
            Expr::Return(_) => *expr = self.before(&quote!(#expr)),
            Expr::Macro(call) if is_named(&call.mac, "bail") => *expr = self.before(&quote!(#expr)),
            _ => visit_mut::visit_expr_mut(self, expr),
        }
    }

    fn visit_stmt_mut(&mut self, statement: &mut Stmt) {
        match statement {
            Stmt::Macro(call) if is_named(&call.mac, "bail") => {
                *statement = Stmt::Expr(self.before(&quote!(#call)), None);
            }
            _ => visit_mut::visit_stmt_mut(self, statement),
        }
    }

    /// Checks the exits in `format!`. An unknown macro stays unchanged, because it may print an argument or
    /// put it into a closure.
    fn visit_macro_mut(&mut self, call: &mut Macro) {
        if is_named(call, "format")
            && let Ok(mut arguments) = call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated)
        {
            arguments.iter_mut().for_each(|argument| self.visit_expr_mut(argument));
            call.tokens = quote!(#arguments);
        }
    }

    fn visit_item_mut(&mut self, _: &mut Item) {}
}

fn is_named(call: &Macro, name: &str) -> bool {
    call.path.segments.last().is_some_and(|last| last.ident == name)
}
