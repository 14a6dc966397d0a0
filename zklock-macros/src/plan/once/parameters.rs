//! Finds the parameters that `once` does not compare. Two requests that differ only in such a
//! parameter look like one, so the user must list it in `skip(..)`.

use proc_macro2::Ident;
use quote::ToTokens;
use syn::{Expr, Stmt};

use super::Once;
use crate::{
    errors::{Errors, suggestion},
    parse::{args::Args, function::Function, injected::Injected, once::Scope, until_commit::UntilCommitArg},
    plan::{
        Path,
        boxed::Boxed,
        template::{self, Part},
    },
};

/// Returns the parameters that are neither compared nor exempt, in the order of the signature.
pub(super) fn uncompared(once: &Once, args: &Args, path: &Path, function: &Function) -> Vec<Ident> {
    // With `scope = path`, the values in the path select the record just as those in the key do.
    let in_scope = if matches!(once.scope, Scope::Path) { argument_parts(path) } else { Vec::new() };
    let values = once.key.iter().chain(&once.same).chain(in_scope).filter_map(|part| match part {
        Part::Value { value, .. } => Some(value),
        Part::Text(_) => None,
    });

    let pool = args.transactional.as_ref().and_then(|transactional| transactional.pool.as_ref());
    let transaction = match &args.until_commit {
        Some(UntilCommitArg::Given { tx, .. }) => Some(&**tx),
        _ => None,
    };
    let covered: Vec<_> = values.chain(&args.locks).chain(pool).chain(transaction).filter_map(root).collect();

    let mut names = written_names(function);
    names.retain(|name| name != "self" && !covered.contains(&name));
    names
}

/// Reports each name in `skip` that is not a parameter.
pub(super) fn check_skip(skip: &[Ident], function: &Function, injected: &Injected, errors: &mut Errors) {
    let names: Vec<_> = written_names(function).iter().map(Ident::to_string).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();

    for name in skip {
        let text = name.to_string();
        if !names.contains(&&*text) && !injected.params().any(|param| param.binds(name)) {
            let advice = if names.is_empty() { "; remove it".to_owned() } else { suggestion(&text, &names) };
            errors.at(name, format!("unknown parameter `{name}` in `skip`{advice}"));
        }
    }
}

/// Returns the names of the parameters as the user has written them.
///
/// `#[async_trait]` replaces a pattern by a name such as `__arg2`, and moves the pattern to a `let` in the body.
fn written_names(function: &Function) -> Vec<Ident> {
    let (generated, mut names): (Vec<_>, Vec<_>) =
        template::names(&function.sig).into_iter().partition(|name| name.to_string().starts_with("__arg"));
    let body = function.body.as_ref().filter(|_| !generated.is_empty());
    let boxed = body.and_then(|body| Boxed::recognize(&function.sig.output, &body.tokens));

    for statement in boxed.iter().flat_map(|boxed| &boxed.inner.block.stmts) {
        if let Stmt::Local(local) = statement
            && let Some(Expr::Block(value)) = local.init.as_ref().map(|init| &*init.expr)
            && let Some(last) = value.block.stmts.last()
            && generated.iter().any(|name| *name == last.to_token_stream().to_string())
        {
            template::bindings(&local.pat, &mut names);
        }
    }
    names
}

/// Returns the parts of the templates in `path`. A template with `for` is left out, because its
/// variable may hide a parameter.
fn argument_parts(path: &Path) -> Vec<&Part> {
    match path {
        Path::Template(template) => template.segments.iter().flatten().collect(),
        Path::Expression(_) => Vec::new(),
        Path::List(paths) => paths
            .iter()
            .filter(|(_, repeat)| repeat.is_none())
            .flat_map(|(path, _)| argument_parts(path))
            .collect(),
    }
}

/// Returns the variable that `expr` starts with, such as `state` for `&state.shard(account).pool`.
///
/// An argument such as `account` does not count. It only selects a pool, so different values may
/// still share one table of keys.
fn root(expr: &Expr) -> Option<&Ident> {
    match expr {
        Expr::Path(path) => path.path.get_ident(),
        Expr::Await(inner) => root(&inner.base),
        Expr::Field(inner) => root(&inner.base),
        Expr::Group(inner) => root(&inner.expr),
        Expr::Index(inner) => root(&inner.expr),
        Expr::MethodCall(inner) => root(&inner.receiver),
        Expr::Paren(inner) => root(&inner.expr),
        Expr::Reference(inner) => root(&inner.expr),
        Expr::Try(inner) => root(&inner.expr),
        Expr::Unary(inner) => root(&inner.expr),
        _ => None,
    }
}
