//! Decides whether the function can be locked, and finds its return type.

use proc_macro2::Span;
use syn::{ReturnType, Type, parse_quote_spanned, spanned::Spanned};

use super::boxed::Boxed;
use crate::{
    errors::Errors,
    parse::{
        args::{Args, Macro},
        function::Function,
    },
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
    let attribute = args.attribute;
    let (awaited, failure) = match attribute {
        Macro::Lock => ("a lock", "a lock error"),
        Macro::Transactional => ("a transaction", "a failed transaction"),
    };

    if let Some(constness) = &sig.constness {
        errors.at(constness, format!("a `const fn` cannot wait for {awaited}; remove `const`"));
        return None;
    }
    if let Some(abi) = &sig.abi
        && args.blocking.is_none()
    {
        errors.at(
            abi,
            format!("an `extern` function cannot wait for {awaited}; move the body into an `async fn` without `extern`"),
        );
        return None;
    }

    let Some(body) = &function.body else {
        errors.at(
            &sig.ident,
            format!("this method has no body; put `{attribute}` on the method in the `impl`"),
        );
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
            let or_blocking =
                if attribute == Macro::Lock { ", or the option `blocking` for synchronous code" } else { "" };
            let message = format!(
                "`{attribute}` needs an `async fn`{or_blocking}. If an attribute such as `#[tokio::test]` or \
                 `#[tokio::main]` has removed `async`, move `{attribute}` above that attribute"
            );
            errors.at(sig.fn_token, message);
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
            let message = format!(
                "this function has no return type, so it cannot report {failure}; return a `Result`, or handle the \
                 error with `on_error = function`"
            );
            errors.at(&sig.ident, message);
            None
        }
    }
}
