//! Finds the parameters that do not select a function's record. Two calls that differ only in such a
//! parameter look like one, so a job or a function with `once` must list it in `skip(..)`.

use proc_macro2::Ident;
use quote::ToTokens;
use syn::{
    Expr, Stmt,
    visit_mut::{self, VisitMut},
};

use super::{
    Once, Path,
    boxed::Boxed,
    template::{self, Part},
};
use crate::{
    errors::{Errors, suggestion},
    parse::{
        args::Args,
        function::Function,
        injected::Injected,
        once::{Scope, misplaced},
        until_commit::UntilCommitArg,
    },
};

/// The methods that yield all of their receiver.
const CONVERSIONS: [&str; 4] = ["as_ref", "as_str", "clone", "to_string"];

/// Reports each parameter of a job that is neither in its `path` nor in `skip`, and a `skip` without a job.
pub(super) fn check_job(
    args: &Args,
    path: Option<&Path>,
    function: &Function,
    injected: &Injected,
    errors: &mut Errors,
) {
    if args.job.span.is_none() {
        if let Some((option, _)) = &args.skip {
            let message = if args.once_span().is_some() {
                &misplaced(option)
            } else {
                "`skip` lists the parameters that do not select the record of a job or of `once`; this function \
                 has no record, so remove it"
            };
            errors.at(option, message);
        }
        return;
    }
    let skip = args.skip.as_ref().map_or(&[][..], |(_, names)| names);
    check_skip(skip, function, injected, errors);

    // After an error, a value may be missing only because it could not be parsed.
    let Some(path) = path.filter(|_| errors.is_empty()) else { return };
    let in_path = match path {
        Path::Expression(path) => vec![path],
        path => values(argument_parts(path)).collect(),
    };
    let covered = whole_variables(in_path.iter().copied());

    for name in remaining(&covered, args, function).iter().filter(|name| !skip.contains(name)) {
        let is_partly_used = in_path.iter().any(|value| root(value) == Some(name));
        let (problem, cure) = if is_partly_used {
            (
                format!("the job's path has only a part of `{name}`, so a call that changes another part"),
                format!("write `skip({name})` if the path has everything that tells two jobs apart"),
            )
        } else {
            (
                format!("the job's path does not contain `{name}`, so a call with another value"),
                format!(
                    "add `{{{name}}}` to the path if each value needs its own run, or write `skip({name})` if one \
                     run serves all values"
                ),
            )
        };
        errors.at(
            name,
            format!(
                "{problem} would find the job done and not run; {cure}. A changed path is a new job, which runs \
                 again in the current period"
            ),
        );
    }
}

/// Returns the parameters that `once` neither compares nor exempts, in the order of the signature.
///
/// A field in `same` covers its parameter, because the user has chosen what to compare. A field in `key` only
/// identifies the request, and says nothing about the other fields.
pub(super) fn uncompared(once: &Once, args: &Args, path: &Path, function: &Function) -> Vec<Ident> {
    let mut covered = whole_variables(key_values(once, path));
    covered.extend(values(&once.same).filter_map(root).cloned());
    remaining(&covered, args, function)
}

/// Returns whether a placeholder of the key starts with the parameter `name`.
pub(super) fn is_partly_in_key(name: &Ident, once: &Once, path: &Path) -> bool {
    key_values(once, path).any(|value| root(value) == Some(name))
}

/// Returns the values that select the record. With `scope = path`, those in the path count too.
fn key_values<'a>(once: &'a Once, path: &'a Path) -> impl Iterator<Item = &'a Expr> {
    let in_scope = if matches!(once.scope, Scope::Path) { argument_parts(path) } else { Vec::new() };
    values(once.key.iter().chain(in_scope))
}

/// Returns the parameters that are neither `covered` nor exempt, in the order of the signature.
fn remaining(covered: &[Ident], args: &Args, function: &Function) -> Vec<Ident> {
    let pool = args.transactional.as_ref().and_then(|transactional| transactional.pool.as_ref());
    let transaction = match &args.until_commit {
        Some(UntilCommitArg::Given { tx, .. }) => Some(&**tx),
        _ => None,
    };
    let exempt: Vec<_> = args.locks.iter().chain(pool).chain(transaction).filter_map(root).collect();

    let mut names = written_names(function);
    names.retain(|name| name != "self" && !covered.contains(name) && !exempt.contains(&name));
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
        Path::Expression(_) | Path::NoLock => Vec::new(),
        Path::List(paths) => paths
            .iter()
            .filter(|(_, repeat)| repeat.is_none())
            .flat_map(|(path, _)| argument_parts(path))
            .collect(),
    }
}

fn values<'a>(parts: impl IntoIterator<Item = &'a Part>) -> impl Iterator<Item = &'a Expr> {
    parts.into_iter().filter_map(|part| match part {
        Part::Value { value, .. } => Some(value),
        Part::Text(_) => None,
    })
}

/// Returns the variables that `values` use as a whole. `order.id` and `order.id()` use only a part of `order`.
fn whole_variables<'a>(values: impl IntoIterator<Item = &'a Expr>) -> Vec<Ident> {
    struct Finder(Vec<Ident>);

    impl VisitMut for Finder {
        fn visit_expr_mut(&mut self, expr: &mut Expr) {
            match expr {
                Expr::Path(path) => self.0.extend(path.path.get_ident().cloned()),
                Expr::Field(field) if root(&field.base).is_some() => {}
                Expr::MethodCall(call)
                    if root(&call.receiver).is_some()
                        && !CONVERSIONS.iter().any(|name| call.method == name) =>
                {
                    for argument in &mut call.args {
                        self.visit_expr_mut(argument);
                    }
                }
                _ => visit_mut::visit_expr_mut(self, expr),
            }
        }
    }

    let mut finder = Finder(Vec::new());
    for value in values {
        finder.visit_expr_mut(&mut value.clone());
    }
    finder.0
}

/// Returns the variable that `expr` starts with, such as `state` for `&state.shard(account).locks`.
///
/// An argument such as `account` does not count. It only selects a `Locks`, so different values may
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
