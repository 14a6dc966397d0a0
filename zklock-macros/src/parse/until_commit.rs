//! The option `until_commit`, which says whether the lock belongs to a transaction of the caller.

use proc_macro2::{Ident, Span};
use syn::{Expr, FnArg, LitBool, Pat, ReceiverKind, Signature, Token, Type, parse::ParseStream};

use crate::{
    errors::Errors,
    parse::{
        kind::KindArg,
        values::{flag, ungrouped, value},
    },
    plan::Transaction,
    syntax,
};

/// The value of `until_commit`. Without the option, zklock guesses from the types of the arguments.
pub(crate) enum UntilCommit {
    /// The bare option keeps the lock until the enclosing `transactional` calls end.
    Enclosing,
    /// `until_commit = false` releases the lock on return. The span is that of the option's name.
    Never(Span),
    /// `until_commit = tx` gives the lock to the transaction `tx`.
    Given(Box<Given>),
}

pub(crate) struct Given {
    /// An argument or a field of one.
    pub(crate) tx: Expr,
    /// The name of that argument.
    pub(crate) argument: Ident,
    pub(crate) passing: Passing,
}

/// How the function receives the argument that leads to the transaction.
pub(crate) enum Passing {
    /// The argument is a shared reference.
    Shared,
    /// The argument is a `&mut` reference that can be declared again under this name.
    Exclusive(Ident),
    /// The argument is `&mut self`.
    ExclusiveSelf,
    /// The argument is a value.
    Owned,
}

impl UntilCommit {
    pub(crate) fn parse(key: &Ident, input: ParseStream<'_>) -> syn::Result<Self> {
        if input.peek(Token![=]) && !input.peek2(LitBool) {
            return Given::new(&value(key, input, EXPECTED)?).map(|given| Self::Given(Box::new(given)));
        }
        Ok(if flag(key, input)? { Self::Enclosing } else { Self::Never(key.span()) })
    }

    /// Reports a value that contradicts the function's `transactional` option.
    pub(crate) fn check(&self, transaction: Option<&Transaction<'_>>, errors: &mut Errors) {
        if let Self::Never(span) = self
            && transaction.is_some_and(|transaction| transaction.source.joins())
        {
            errors.on(
                *span,
                "a call that joins a transaction must keep its lock until the commit; remove `until_commit = false`",
            );
        }
    }
}

const EXPECTED: &str = "the argument or the field that has the transaction, such as `tx` or `self.tx`";

impl Given {
    fn new(written: &Expr) -> syn::Result<Self> {
        // The generated code borrows and dereferences the transaction as needed.
        let tx = match ungrouped(written) {
            Expr::Reference(reference) => return Self::new(&reference.expr),
            Expr::Unary(unary) if matches!(unary.op, syn::UnOp::Deref(_)) => return Self::new(&unary.expr),
            tx => tx,
        };
        let mut root = tx;
        while let Expr::Field(field) = root {
            root = ungrouped(&field.base);
        }
        if let Expr::Path(path) = root
            && let Some(argument) = path.path.get_ident()
        {
            return Ok(Self { tx: tx.clone(), argument: argument.clone(), passing: Passing::Owned });
        }
        Err(syn::Error::new_spanned(written, format!("`until_commit` takes {EXPECTED}")))
    }

    /// Finds the argument in `sig`, and reports the options that conflict with `until_commit = tx`.
    pub(crate) fn plan(
        &mut self,
        sig: &Signature,
        kind: Option<&KindArg>,
        is_transactional: bool,
        errors: &mut Errors,
    ) {
        let problem = if !cfg!(any(test, feature = "transactional")) {
            "`until_commit = ..` needs a database driver; enable the feature of zklock for your database library"
        } else if is_transactional {
            "`until_commit = ..` uses the caller's transaction, so the function needs none of its own; remove \
             `transactional` and `#[tx]`"
        } else if kind.is_some_and(|kind| !kind.is_write()) {
            "`until_commit = ..` needs an exclusive lock that can end with its transaction; remove `read`, \
             `permits` or `ttl`"
        } else if let Some(passing) = sig.inputs.iter().find_map(|input| self.passing(input)) {
            self.passing = passing;
            return;
        } else {
            &format!("this function has no argument `{}`; name {EXPECTED}", self.argument)
        };
        errors.at(&self.tx, problem);
    }

    /// Returns how `input` is passed, if it is the argument with the transaction.
    fn passing(&self, input: &FnArg) -> Option<Passing> {
        match input {
            FnArg::Receiver(receiver) => (self.argument == "self").then_some(match receiver.kind {
                ReceiverKind::Reference(_, _, None) => Passing::Shared,
                ReceiverKind::Reference(..) => Passing::ExclusiveSelf,
                _ => Passing::Owned,
            }),
            FnArg::Typed(param) => {
                let Pat::Ident(pat) = &*param.pat else { return None };
                (pat.ident == self.argument).then(|| match syntax::ungrouped(&param.ty) {
                    Type::Reference(reference) if syntax::is_mutable(reference) => {
                        Passing::Exclusive(pat.ident.clone())
                    }
                    Type::Reference(_) => Passing::Shared,
                    _ => Passing::Owned,
                })
            }
        }
    }
}
