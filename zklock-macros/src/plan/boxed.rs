//! Recognizes methods that `#[async_trait]` has already rewritten.

use proc_macro2::TokenStream;
use syn::{
    Block, Expr, ExprAsync, GenericArgument, PathArguments, ReturnType, Stmt, Type, TypeParamBound,
    parse::Parser,
};

/// The parts of an `async fn` that `#[async_trait]` has rewritten to `fn f(..) -> Pin<Box<dyn
/// Future<Output = R> + ..>> { Box::pin(async move { .. }) }`.
pub(crate) struct Boxed {
    /// The output type of the future, which is the return type that the user wrote.
    pub(crate) output: Type,
    pub(crate) before: Vec<Stmt>,
    /// The path of the `Box::pin` function, as it appears in the body.
    pub(crate) pin: Expr,
    pub(crate) inner: ExprAsync,
}

impl Boxed {
    /// Splits the function into its parts, or returns `None` if it does not have the form that
    /// `#[async_trait]` generates.
    ///
    /// This is the only code that parses a function body. The rest of the macro passes bodies
    /// through as tokens.
    pub(crate) fn recognize(output: &ReturnType, body: &TokenStream) -> Option<Self> {
        let ReturnType::Type(_, output) = output else { return None };
        let output = future_output(output)?.clone();
        let mut before = Block::parse_within.parse2(body.clone()).ok()?;
        let Some(Stmt::Expr(Expr::Call(mut call), None)) = before.pop() else { return None };
        // A statement before `Box::pin` would run without the lock, so only item declarations are
        // accepted there. A hand-written function can have such statements.
        if !before.iter().all(|stmt| matches!(stmt, Stmt::Item(_))) {
            return None;
        }
        let Expr::Path(pin) = &*call.func else { return None };
        if pin.path.segments.last()?.ident != "pin" || call.args.len() != 1 {
            return None;
        }
        let Expr::Async(inner) = call.args.pop()? else { return None };
        Some(Self { output, before, pin: *call.func, inner })
    }
}

/// Returns the type `R` from a return type of the form `Pin<Box<dyn Future<Output = R> + ..>>`.
fn future_output(output: &Type) -> Option<&Type> {
    let Type::TraitObject(object) = argument(argument(output, "Pin")?, "Box")? else { return None };
    object.bounds.iter().find_map(|bound| {
        let TypeParamBound::Trait(bound) = bound else { return None };
        let last = bound.path.segments.last()?;
        let PathArguments::AngleBracketed(arguments) = &last.arguments else { return None };
        if last.ident != "Future" {
            return None;
        }
        arguments.args.iter().find_map(|argument| match argument {
            GenericArgument::AssocType(assoc) if assoc.ident == "Output" => Some(&assoc.ty),
            _ => None,
        })
    })
}

/// Returns the first type argument of `of`, if `of` has the form `name<..>`.
fn argument<'a>(of: &'a Type, name: &str) -> Option<&'a Type> {
    let Type::Path(path) = of else { return None };
    let last = path.path.segments.last()?;
    let PathArguments::AngleBracketed(arguments) = &last.arguments else { return None };
    match arguments.args.first()? {
        GenericArgument::Type(first) if last.ident == name => Some(first),
        _ => None,
    }
}
