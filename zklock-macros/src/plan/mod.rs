//! Checks the options against each other and against the annotated function.

pub(crate) mod boxed;
pub(crate) mod template;
pub(crate) mod unmarked;

use proc_macro2::{Ident, Span};
use quote::ToTokens;
use syn::{Expr, ExprPath, FnArg, Pat, ReturnType, Signature, Type, parse_quote_spanned, spanned::Spanned};

use crate::{
    errors::{Errors, Warning},
    expand::connections::mentions,
    parse::{
        args::{Args, Isolation, Transactional},
        blocking::Blocking,
        function::Function,
        injected::{Injected, Param, is_mutable, ungrouped},
        kind::KindArg,
        once::Once,
        path::{PathArg, Repeat},
        retry::Retry,
        until_commit::UntilCommit,
        values::Limit,
    },
    plan::{boxed::Boxed, template::Template},
};

/// The validated input of the code generator. Only errors that need type information remain, and
/// the compiler reports those.
pub(crate) struct Plan<'a> {
    pub(crate) krate: Option<syn::Path>,
    pub(crate) path: Path,
    pub(crate) fair: bool,
    /// The lock kind, or `None` for a mutex.
    pub(crate) kind: Option<KindArg>,
    pub(crate) timeout: Limit,
    pub(crate) wait: Limit,
    pub(crate) at_least: Option<Limit>,
    pub(crate) blocking: Option<Blocking>,
    pub(crate) locks: Option<Expr>,
    pub(crate) on_error: Option<ExprPath>,
    pub(crate) guard: Option<&'a Param>,
    pub(crate) transaction: Option<Transaction<'a>>,
    pub(crate) retry: Option<Retry>,
    pub(crate) until_commit: Option<UntilCommit>,
    pub(crate) once: Option<Once>,
    pub(crate) shape: Shape,
    pub(crate) warnings: Vec<Warning>,
}

pub(crate) enum Path {
    Template(Template),
    Expression(Expr),
    List(Vec<(Path, Option<Repeat>)>),
}

pub(crate) struct Transaction<'a> {
    pub(crate) param: &'a Param,
    /// The connection type: `T` if `param` has the type `&mut T`.
    pub(crate) connection: Type,
    pub(crate) source: Source,
    pub(crate) isolation: Option<Isolation>,
    pub(crate) unfenced: bool,
    pub(crate) requires_new: bool,
    pub(crate) commit_if: Option<ExprPath>,
}

/// The source of the transaction's connection, as selected by the `pool` option.
pub(crate) enum Source {
    /// The option is not set, so the transaction uses the pool of the `Locks`.
    Installed,
    /// An explicit `&..` or `&mut ..` expression, which is passed on unchanged.
    Reference(Expr),
    /// The name of a `&mut` parameter, which holds a transaction to join.
    Join(Expr),
    /// The name of a parameter with a generic type, which holds either a pool or a transaction.
    Generic(Ident),
    /// Any other expression. The generated code borrows it as a pool.
    Pool(Expr),
}

impl Source {
    /// Returns `true` if the source may be a pool, and can be examined before the lock is granted. An
    /// expression that calls a function is evaluated only under the lock, because its value may depend
    /// on what the previous holder did.
    pub(crate) fn is_known_before_lock(&self) -> bool {
        match self {
            Self::Installed | Self::Generic(_) => true,
            Self::Join(_) => false,
            Self::Reference(pool) | Self::Pool(pool) => is_place(pool),
        }
    }

    /// Returns `true` if the source may be a transaction, and can be used before the lock is granted.
    pub(crate) fn may_join_before_lock(&self) -> bool {
        match self {
            Self::Join(_) | Self::Generic(_) => true,
            Self::Reference(Expr::Reference(reference)) => self.joins() && is_place(&reference.expr),
            _ => false,
        }
    }

    /// Returns `true` if the call joins the caller's transaction instead of beginning one.
    pub(crate) fn joins(&self) -> bool {
        match self {
            Self::Join(_) => true,
            Self::Reference(Expr::Reference(reference)) => reference.mutability.is_some(),
            _ => false,
        }
    }

    /// Returns `true` if the call joins a transaction that the caller passes in `parameter`.
    pub(crate) fn joins_parameter(&self, parameter: &str) -> bool {
        let (Self::Join(source) | Self::Reference(source) | Self::Pool(source)) = self else { return false };
        self.joins() && mentions(source.to_token_stream(), parameter)
    }
}

pub(crate) enum Shape {
    /// An `async fn` or a `blocking` function, whose whole body is locked.
    Plain {
        output: Box<Type>,
    },
    Boxed(Box<Boxed>),
}

impl<'a> Plan<'a> {
    /// Builds the plan, or adds every problem to `errors` and returns `None`.
    pub(crate) fn new(
        args: Args,
        function: &Function,
        injected: &'a Injected,
        errors: &mut Errors,
    ) -> Option<Self> {
        if args.blocking.is_some_and(|blocking| !blocking.check(&args, errors)) {
            return None;
        }
        let Args {
            path,
            path_seen,
            fair,
            kind,
            timeout,
            wait,
            timeout_seen: _,
            at_least,
            blocking,
            transactional,
            retry,
            mut until_commit,
            once,
            locks,
            on_error,
            krate,
        } = args;
        if path.is_none() && !path_seen {
            errors.on(
                Span::call_site(),
                "the `path` option is missing; name the path to lock, as in `#[zk_lock(path = \
                 \"/orders/{id}\")]`",
            );
        }
        let mut path = path.map(|path| Path::new(path, None, &function.sig, injected, errors));
        let template = path.as_ref().and_then(Path::without_values);
        let mut has_transaction = transactional.is_some();
        let at_least = at_least.map(|option| option.plan(has_transaction, until_commit.as_ref(), errors));
        if let Some(UntilCommit::Given(given)) = &mut until_commit {
            given.plan(&function.sig, kind.as_ref(), has_transaction, errors);
            has_transaction = true;
        }
        let once = once.plan(template, has_transaction, &function.sig, injected, errors);
        if let Some(kind) = &kind {
            let fenced = transactional.as_ref().filter(|transactional| !transactional.unfenced);
            kind.check(fair, fenced.map(|transactional| transactional.span), errors);
        }
        let shape = shape(function, blocking, on_error.is_some(), errors);
        let transaction = plan_transaction(transactional, injected, &function.sig, errors);
        if let Some(until_commit) = &until_commit {
            until_commit.check(transaction.as_ref(), errors);
        }
        let retry = retry.plan(has_transaction, transaction.as_ref(), until_commit.as_ref(), errors);
        let mut warnings = Vec::new();
        if let Some(path) = &mut path {
            path.take_warnings(&mut warnings);
        }
        let is_joined = |name: &str| {
            transaction.as_ref().is_some_and(|transaction| transaction.source.joins_parameter(name))
        };
        // The bare `until_commit` does not protect a transaction that the application began.
        if matches!(until_commit, None | Some(UntilCommit::Enclosing)) {
            match blocking {
                Some(_) => warnings.extend(unmarked::blocking::warnings(&function.sig)),
                None => warnings.extend(unmarked::warnings(&function.sig, is_joined)),
            }
        }
        let plan = Self {
            krate,
            path: path?,
            fair: fair.unwrap_or(true),
            kind,
            timeout,
            wait,
            at_least,
            blocking,
            locks,
            on_error,
            guard: injected.guard.as_ref(),
            transaction,
            retry,
            until_commit,
            once,
            shape: shape?,
            warnings,
        };
        errors.is_empty().then_some(plan)
    }
}

impl Path {
    /// `item` is the pattern of the `for` that follows the path in a list, if there is one.
    fn new(
        path: PathArg,
        item: Option<&Pat>,
        sig: &Signature,
        injected: &Injected,
        errors: &mut Errors,
    ) -> Self {
        match path {
            PathArg::Template(text) => Self::Template(Template::parse(&text, item, sig, injected, errors)),
            PathArg::Expression(path) => Self::Expression(path),
            PathArg::List(paths) => {
                let mut seen = Vec::new();
                for path in &paths {
                    let (PathArg::Template(text), None) = path else { continue };
                    if seen.contains(&text.value()) {
                        errors.at(
                            text,
                            "this path appears twice in the list; remove it or use a \
                             different argument in it",
                        );
                    }
                    seen.push(text.value());
                }
                let element = |(path, repeat): (_, Option<Repeat>)| {
                    (
                        Self::new(path, repeat.as_ref().map(|repeat| &repeat.pat), sig, injected, errors),
                        repeat,
                    )
                };
                Self::List(paths.into_iter().map(element).collect())
            }
        }
    }

    /// Returns the template with `{}` for each placeholder, or `None` if an expression builds the
    /// path.
    ///
    /// The templates of a list are sorted, so reordering the list in the attribute does not change
    /// the result.
    fn without_values(&self) -> Option<String> {
        match self {
            Self::Template(template) => Some(template.without_values()),
            Self::Expression(_) => None,
            Self::List(paths) => {
                let mut all =
                    paths.iter().map(|(path, _)| path.without_values()).collect::<Option<Vec<_>>>()?;
                all.sort_unstable();
                // Each template starts with `/`, so the separator becomes `//`. The result is
                // unambiguous because no valid path contains `//`.
                Some(all.join("/"))
            }
        }
    }

    fn take_warnings(&mut self, warnings: &mut Vec<Warning>) {
        match self {
            Self::Template(template) => warnings.extend(template.warning.take()),
            Self::Expression(_) => {}
            Self::List(paths) => paths.iter_mut().for_each(|(path, _)| path.take_warnings(warnings)),
        }
    }
}

fn shape(
    function: &Function,
    blocking: Option<Blocking>,
    has_on_error: bool,
    errors: &mut Errors,
) -> Option<Shape> {
    let sig = &function.sig;
    if let Some(constness) = &sig.constness {
        errors.at(constness, "a `const fn` cannot wait for a lock; remove `const`");
        return None;
    }
    if let Some(abi) = &sig.abi
        && blocking.is_none()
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
    if let Some(blocking) = blocking {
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
        ReturnType::Default if has_on_error => {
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

/// Checks that the option `transactional` and the `#[tx]` parameter appear together.
fn plan_transaction<'a>(
    transactional: Option<Transactional>,
    injected: &'a Injected,
    sig: &Signature,
    errors: &mut Errors,
) -> Option<Transaction<'a>> {
    if let Some(transactional) = transactional.as_ref()
        && !cfg!(any(test, feature = "transactional"))
    {
        errors.on(
            transactional.span,
            "`transactional` needs a database driver; enable the `postgres`, `mysql` or \
             `sqlite` feature of zklock",
        );
    }
    match (transactional, &injected.tx) {
        (Some(transactional), Some(param)) => transaction(transactional, param, sig, errors),
        (Some(transactional), None) => {
            errors.on(
                transactional.span,
                "`transactional` needs a parameter that receives the transaction; add \
                 `#[tx] tx: &mut PgConnection` with your database's connection type \
                 (callers do not pass it)",
            );
            None
        }
        (None, Some(param)) => {
            errors.at(
                &param.marker,
                "`#[tx]` needs the `transactional` option; write `#[zk_lock(.., \
                 transactional)]`",
            );
            None
        }
        (None, None) => None,
    }
}

fn transaction<'a>(
    args: Transactional,
    param: &'a Param,
    sig: &Signature,
    errors: &mut Errors,
) -> Option<Transaction<'a>> {
    let Transactional { span: _, pool, isolation, unfenced, requires_new, commit_if } = args;
    let source = match pool {
        None => Source::Installed,
        Some(pool @ Expr::Reference(_)) => Source::Reference(pool),
        Some(pool) => match name(&pool) {
            Some(name) if param.binds(name) => {
                errors.at(
                    &pool,
                    "`pool` cannot name the `#[tx]` parameter; to join the caller's \
                     transaction, add a separate parameter for it and name that parameter in \
                     `pool`",
                );
                Source::Pool(pool)
            }
            Some(name) if is_mutable_parameter(sig, name) => Source::Join(pool),
            Some(name) if is_generic_parameter(sig, name) => Source::Generic(name.clone()),
            _ => Source::Pool(pool),
        },
    };
    let joins = source.joins();
    if joins && let Some(requires_new) = &requires_new {
        errors.at(
            requires_new,
            "`requires_new` begins a new transaction, but `pool` names a transaction to join; \
             pass a pool or remove `requires_new`",
        );
    }
    if joins && let Some(isolation) = &isolation {
        errors.on(
            isolation.span,
            "the isolation level of a joined transaction cannot be changed; set `isolation` \
             on the outer transaction instead",
        );
    }
    let connection = match &param.ty {
        Type::Reference(reference) => (*reference.elem).clone(),
        // `Injected::take` has already reported that the type is not a reference.
        _ => return None,
    };
    Some(Transaction {
        param,
        connection,
        source,
        isolation,
        unfenced,
        requires_new: requires_new.is_some(),
        commit_if,
    })
}

/// Returns the identifier if `expr` consists of a single identifier.
fn name(expr: &Expr) -> Option<&Ident> {
    match expr {
        Expr::Path(path) if path.qself.is_none() => path.path.get_ident(),
        Expr::Group(group) => name(&group.expr),
        _ => None,
    }
}

/// Returns `true` if `sig` has a parameter called `name` whose type is a `&mut` reference.
fn is_mutable_parameter(sig: &Signature, name: &Ident) -> bool {
    sig.inputs.iter().any(|input| {
        let FnArg::Typed(param) = input else { return false };
        let Pat::Ident(pat) = &*param.pat else { return false };
        pat.ident == *name
            && matches!(ungrouped(&param.ty), Type::Reference(reference) if is_mutable(reference))
    })
}

/// Returns `true` if `sig` has a parameter called `name` whose type is `impl Trait` or a type parameter.
fn is_generic_parameter(sig: &Signature, name: &Ident) -> bool {
    let is_generic = |ty: &Type| match ty {
        Type::ImplTrait(_) => true,
        Type::Path(ty) => sig.generics.type_params().any(|param| ty.path.is_ident(&param.ident)),
        _ => false,
    };
    sig.inputs.iter().any(|input| {
        let FnArg::Typed(param) = input else { return false };
        matches!(&*param.pat, Pat::Ident(pat) if pat.ident == *name) && is_generic(ungrouped(&param.ty))
    })
}

/// Returns `true` if `expr` only names, shares or clones a variable or a field.
fn is_place(expr: &Expr) -> bool {
    match expr {
        Expr::Path(_) => true,
        Expr::Field(field) => is_place(&field.base),
        Expr::Group(group) => is_place(&group.expr),
        Expr::Paren(paren) => is_place(&paren.expr),
        Expr::Reference(reference) => reference.mutability.is_none() && is_place(&reference.expr),
        Expr::Unary(unary) => matches!(unary.op, syn::UnOp::Deref(_)) && is_place(&unary.expr),
        Expr::MethodCall(call) => {
            ["clone", "as_ref", "get_ref"].iter().any(|name| call.method == name)
                && call.args.is_empty()
                && is_place(&call.receiver)
        }
        _ => false,
    }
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
