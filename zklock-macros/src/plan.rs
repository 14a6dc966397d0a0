use proc_macro2::{Ident, Span, TokenStream, TokenTree};
use quote::ToTokens;
use syn::{Expr, ExprPath, FnArg, Pat, ReturnType, Signature, Type, parse_quote_spanned, spanned::Spanned};

use crate::{
    args::{Args, Isolation, PathArg, Transactional},
    boxed::Boxed,
    errors::{Errors, Warning},
    function::Function,
    injected::{Injected, Param, is_mutable, ungrouped},
    kind::KindArg,
    once::Once,
    template::Template,
    unmarked,
    values::Limit,
};

/// All that the expansion needs. Nothing in it can be wrong any more, as far as a macro can see.
pub(crate) struct Plan<'a> {
    pub(crate) krate: Option<syn::Path>,
    pub(crate) path: Path,
    pub(crate) fair: bool,
    /// `None` for a mutex.
    pub(crate) kind: Option<KindArg>,
    pub(crate) timeout: Limit,
    pub(crate) wait: Limit,
    pub(crate) locks: Option<Expr>,
    pub(crate) on_error: Option<ExprPath>,
    pub(crate) guard: Option<&'a Param>,
    pub(crate) transaction: Option<Transaction<'a>>,
    pub(crate) once: Option<Once>,
    pub(crate) shape: Shape,
    pub(crate) warnings: Vec<Warning>,
}

pub(crate) enum Path {
    Template(Template),
    Ready(Expr),
    Several(Vec<Path>),
}

pub(crate) struct Transaction<'a> {
    pub(crate) param: &'a Param,
    /// What `param` is a `&mut` of.
    pub(crate) connection: Type,
    pub(crate) source: Source,
    pub(crate) isolation: Option<Isolation>,
    pub(crate) unfenced: bool,
    pub(crate) requires_new: bool,
    pub(crate) commit_if: Option<ExprPath>,
}

/// Where the connection comes from.
pub(crate) enum Source {
    /// The pool of the `Locks`.
    Installed,
    /// A reference as it stands.
    Reference(Expr),
    /// A parameter that is a `&mut`: a transaction to join.
    Join(Expr),
    /// Anything else, to be borrowed.
    Pool(Expr),
}

impl Source {
    /// Whether it is a transaction of the caller's.
    fn joins(&self) -> bool {
        match self {
            Self::Join(_) => true,
            Self::Reference(Expr::Reference(reference)) => reference.mutability.is_some(),
            _ => false,
        }
    }

    /// Whether the transaction that is joined comes from this parameter.
    pub(crate) fn lends(&self, parameter: &str) -> bool {
        fn names(tokens: TokenStream, parameter: &str) -> bool {
            tokens.into_iter().any(|token| match token {
                TokenTree::Ident(name) => name == parameter,
                TokenTree::Group(group) => names(group.stream(), parameter),
                _ => false,
            })
        }
        let (Self::Join(source) | Self::Reference(source) | Self::Pool(source)) = self else { return false };
        self.joins() && names(source.to_token_stream(), parameter)
    }
}

pub(crate) enum Shape {
    Async { output: Box<Type> },
    Boxed(Box<Boxed>),
}

impl<'a> Plan<'a> {
    /// `None` if anything is wrong, all of which is then in `errors`.
    pub(crate) fn new(
        args: Args,
        function: &Function,
        injected: &'a Injected,
        errors: &mut Errors,
    ) -> Option<Self> {
        let Args { path, path_seen, fair, kind, timeout, wait, transactional, once, locks, on_error, krate } =
            args;
        if path.is_none() && !path_seen {
            errors.on(Span::call_site(), "`path` is missing: `#[zk_lock(path = \"/orders/{id}\")]`");
        }
        let mut path = path.map(|path| Path::new(path, &function.sig, injected, errors));
        let template = path.as_ref().and_then(Path::without_values);
        let once = once.plan(template, transactional.is_some(), &function.sig, injected, errors);
        if let Some(kind) = &kind {
            let fenced = transactional.as_ref().filter(|transactional| !transactional.unfenced);
            kind.check(fair, fenced.map(|transactional| transactional.span), errors);
        }
        let shape = shape(function, on_error.is_some(), errors);
        if let Some(transactional) = transactional.as_ref()
            && !cfg!(any(test, feature = "transactional"))
        {
            errors.on(
                transactional.span,
                "`transactional` needs a database: turn on the feature `postgres`, `mysql` or `sqlite` of zklock",
            );
        }
        let transaction = match (transactional, &injected.tx) {
            (Some(transactional), Some(param)) => transaction(transactional, param, &function.sig, errors),
            (Some(transactional), None) => {
                errors.on(
                    transactional.span,
                    "the transaction needs a parameter to go to: add `#[tx] tx: &mut PgConnection`, or the connection \
                     type of your database; callers do not pass it",
                );
                None
            }
            (None, Some(param)) => {
                errors.at(&param.mark, "`#[tx]` needs a transaction: write `#[zk_lock(.., transactional)]`");
                None
            }
            (None, None) => None,
        };
        let mut warnings = Vec::new();
        if let Some(path) = &mut path {
            path.take_warnings(&mut warnings);
        }
        let is_joined =
            |name: &str| transaction.as_ref().is_some_and(|transaction| transaction.source.lends(name));
        warnings.extend(unmarked::warnings(&function.sig, is_joined));
        let plan = Self {
            krate,
            path: path?,
            fair: fair.unwrap_or(true),
            kind,
            timeout,
            wait,
            locks,
            on_error,
            guard: injected.guard.as_ref(),
            transaction,
            once,
            shape: shape?,
            warnings,
        };
        errors.is_empty().then_some(plan)
    }
}

impl Path {
    fn new(path: PathArg, sig: &Signature, injected: &Injected, errors: &mut Errors) -> Self {
        match path {
            PathArg::Text(text) => Self::Template(Template::parse(&text, sig, injected, errors)),
            PathArg::Ready(path) => Self::Ready(path),
            PathArg::Several(paths) => {
                let mut seen = Vec::new();
                for path in &paths {
                    let PathArg::Text(text) = path else { continue };
                    if seen.contains(&text.value()) {
                        errors.at(text, "this path is in the list already: should it hold another argument?");
                    }
                    seen.push(text.value());
                }
                Self::Several(paths.into_iter().map(|path| Self::new(path, sig, injected, errors)).collect())
            }
        }
    }

    /// With `{}` in the place of each value; `None` where an expression makes the path. Several are in one order, whatever that in
    /// the annotation is.
    fn without_values(&self) -> Option<String> {
        match self {
            Self::Template(template) => Some(template.without_values()),
            Self::Ready(_) => None,
            Self::Several(paths) => {
                let mut all = paths.iter().map(Self::without_values).collect::<Option<Vec<_>>>()?;
                all.sort_unstable();
                // No path has an empty segment.
                Some(all.join("/"))
            }
        }
    }

    fn take_warnings(&mut self, warnings: &mut Vec<Warning>) {
        match self {
            Self::Template(template) => warnings.extend(template.warning.take()),
            Self::Ready(_) => {}
            Self::Several(paths) => paths.iter_mut().for_each(|path| path.take_warnings(warnings)),
        }
    }
}

fn shape(function: &Function, has_on_error: bool, errors: &mut Errors) -> Option<Shape> {
    let sig = &function.sig;
    if let Some(constness) = &sig.constness {
        errors.at(constness, "a `const fn` cannot wait for a lock: remove the `const`");
        return None;
    }
    if let Some(abi) = &sig.abi {
        errors.at(abi, "an `extern` function cannot be `async`, so it cannot wait for a lock");
        return None;
    }
    let Some(body) = &function.body else {
        errors.at(&sig.ident, "there is no body to lock: put `#[zk_lock]` on the method in the `impl`");
        return None;
    };
    if sig.asyncness.is_none() {
        let boxed = Boxed::recognize(&sig.output, &body.tokens).map(|boxed| Shape::Boxed(Box::new(boxed)));
        if boxed.is_none() {
            errors.at(
                sig.fn_token,
                "waiting for a lock takes an `async fn`; if it is one, then another attribute above `#[zk_lock]`, such as \
                 `#[tokio::test]` or `#[tokio::main]`, has made it a plain `fn`: put `#[zk_lock]` above that one",
            );
        }
        return boxed;
    }
    match &sig.output {
        ReturnType::Type(_, output) => Some(Shape::Async { output: output.clone() }),
        ReturnType::Default if has_on_error => {
            let output = parse_quote_spanned!(sig.ident.span()=> ());
            Some(Shape::Async { output: Box::new(output) })
        }
        ReturnType::Default => {
            errors.at(
                &sig.ident,
                "the lock may not be granted, and a function that returns nothing cannot say so: return a `Result`, or \
                 name a function that takes the error, `on_error = path`",
            );
            None
        }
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
                    "this is the parameter that the transaction goes to; to join a transaction, take it as one more \
                     parameter and name that",
                );
                Source::Pool(pool)
            }
            Some(name) if is_mutable_parameter(sig, name) => Source::Join(pool),
            _ => Source::Pool(pool),
        },
    };
    let joins = source.joins();
    if joins && let Some(requires_new) = &requires_new {
        errors.at(
            requires_new,
            "`pool = ..` joins the transaction that it is given, and `requires_new` asks for another: give a pool",
        );
    }
    if joins && let Some(isolation) = &isolation {
        errors.on(isolation.span, "a transaction that is joined has its isolation level already");
    }
    let connection = match &param.ty {
        Type::Reference(reference) => (*reference.elem).clone(),
        // Reported where it was taken out.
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

/// The identifier that an expression is.
fn name(expr: &Expr) -> Option<&Ident> {
    match expr {
        Expr::Path(path) if path.qself.is_none() => path.path.get_ident(),
        Expr::Group(group) => name(&group.expr),
        _ => None,
    }
}

/// Whether a parameter of that name is declared as `&mut`.
fn is_mutable_parameter(sig: &Signature, name: &Ident) -> bool {
    sig.inputs.iter().any(|input| {
        let FnArg::Typed(param) = input else { return false };
        let Pat::Ident(pat) = &*param.pat else { return false };
        pat.ident == *name
            && matches!(ungrouped(&param.ty), Type::Reference(reference) if is_mutable(reference))
    })
}

impl Shape {
    /// Where errors about the return type belong.
    pub(crate) fn output(&self) -> (&Type, Span) {
        let output = match self {
            Self::Async { output } => output,
            Self::Boxed(boxed) => &boxed.output,
        };
        (output, output.span())
    }
}
