//! Decides whether the function can be locked, and finds its return type.

use proc_macro2::Span;
use syn::{ReturnType, Type, parse_quote_spanned, spanned::Spanned};

use super::boxed::Boxed;
use crate::{
    errors::Errors,
    parse::{args::Args, function::Function},
};

pub(crate) enum Shape {
    /// An `async fn` or a `blocking` function, whose whole body is locked.
    Plain {
        output: Box<Type>,
    },
    Boxed(Box<Boxed>),
}

impl Shape {
    /// Returns the return type that the user wrote, and the span that errors about it point at.
    pub(crate) fn output(&self) -> (&Type, Span) {
        let output = match self {
            Self::Plain { output } => output,
            Self::Boxed(boxed) => &boxed.output,
        };
        (output, output.span())
    }
}

pub(super) fn plan(function: &Function, args: &Args, errors: &mut Errors) -> Option<Shape> {
    let sig = &function.sig;
    if let Some(constness) = &sig.constness {
        errors.at(constness, "a `const fn` cannot wait for a lock; remove `const`");
        return None;
    }
    if let Some(abi) = &sig.abi
        && args.blocking.is_none()
    {
        errors.at(
            abi,
            "an `extern` function cannot wait for a lock; move the body into an `async fn` \
             without `extern`",
        );
        return None;
    }

    let Some(body) = &function.body else {
        errors
            .at(&sig.ident, "this method has no body to lock; put `#[zk_lock]` on the method in the `impl`");
        return None;
    };

    if let Some(blocking) = args.blocking {
        if sig.asyncness.is_some() || Boxed::recognize(&sig.output, &body.tokens).is_some() {
            errors.on(blocking.span, "`blocking` is for a plain `fn`; remove either `blocking` or `async`");
            return None;
        }
    } else if sig.asyncness.is_none() {
        let boxed = Boxed::recognize(&sig.output, &body.tokens).map(|boxed| Shape::Boxed(Box::new(boxed)));
        if boxed.is_none() {
            errors.at(
                sig.fn_token,
                "`#[zk_lock]` needs an `async fn`, or the option `blocking` for synchronous code. If an \
                 attribute such as `#[tokio::test]` or `#[tokio::main]` has removed `async`, move `#[zk_lock]` \
                 above that attribute",
            );
        }
        return boxed;
    }

    match &sig.output {
        ReturnType::Type(_, output) => Some(Shape::Plain { output: output.clone() }),
        ReturnType::Default if args.job.period.is_some() => {
            errors.at(&sig.ident, "a job must report whether it has succeeded; return `Result<(), E>`");
            None
        }
        ReturnType::Default if args.on_error.is_some() => {
            let output = parse_quote_spanned!(sig.ident.span()=> ());
            Some(Shape::Plain { output: Box::new(output) })
        }
        ReturnType::Default => {
            errors.at(
                &sig.ident,
                "this function has no return type, so it cannot report a lock error; return a \
                 `Result`, or handle the error with `on_error = function`",
            );
            None
        }
    }
}
