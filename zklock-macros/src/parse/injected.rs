//! Removes the `#[tx]`, `#[guard]` and `#[due]` parameters from the signature that callers see.

use std::collections::HashSet;

use proc_macro2::{Ident, TokenStream, TokenTree};
use syn::{
    Attribute, FnArg, GenericParam, Lifetime, Pat, PatType, Signature, Type, TypeReference, WherePredicate,
    punctuated::Punctuated,
    visit_mut::{self, VisitMut},
};

use super::{
    join::Join,
    sea_orm::{ORM_TX, is_foreign_to_orm},
};
use crate::{
    errors::Errors,
    syntax::{is_mutable, is_named},
};

/// The attributes that mark such a parameter.
const MARKERS: [&str; 3] = ["tx", "guard", "due"];

/// The parameters marked `#[tx]`, `#[guard]` or `#[due]`. The generated code supplies their values, so
/// callers do not pass them. For `#[tx(join)]`, they pass the source of the transaction instead.
#[derive(Default)]
pub(crate) struct Injected {
    pub(crate) tx: Option<Param>,
    pub(crate) guard: Option<Param>,
    pub(crate) due: Option<Param>,
    /// The parameters that repeat a marker. They are reported as errors, but are still bound
    /// so that the body compiles.
    duplicates: Vec<Param>,
}

pub(crate) struct Param {
    /// The attributes of the parameter, except for its marker.
    pub(crate) attrs: Vec<Attribute>,
    pub(crate) pat: Pat,
    /// The type of the parameter with its named lifetimes elided, because no caller chooses those
    /// lifetimes.
    pub(crate) ty: Type,
    /// The `#[tx]`, `#[guard]` or `#[due]` attribute, which errors about the parameter point at.
    pub(crate) marker: Attribute,
    pub(crate) join: Option<Join>,
}

impl Injected {
    /// Removes the injected parameters from `sig`, along with the lifetime parameters that only
    /// they used.
    pub(crate) fn take(sig: &mut Signature, body: &TokenStream, errors: &mut Errors) -> Self {
        let mut this = Self::default();
        let mut lifetimes = Vec::new();

        let inputs = std::mem::take(&mut sig.inputs);
        for mut input in inputs.into_pairs() {
            let Some(marker) = take_marker(input.value_mut(), errors) else {
                sig.inputs.extend([input]);
                continue;
            };

            match input.into_value() {
                FnArg::Typed(param) => this.add(marker, param, sig.inputs.len(), &mut lifetimes, errors),
                receiver @ FnArg::Receiver(_) => {
                    errors.at(
                        &marker,
                        format!(
                            "`self` cannot be marked `#[{}]`; move the attribute to a separate parameter",
                            name_of(&marker)
                        ),
                    );
                    sig.inputs.push(receiver);
                }
            }
        }

        // The argument of `#[tx(join)]` borrows for the lifetime of that parameter's reference.
        if let Some(borrowed) = this.tx.as_ref().and_then(|tx| tx.join.as_ref()?.lifetime.as_ref()) {
            lifetimes.retain(|name| *name != borrowed.ident);
        }
        remove_unused_lifetimes(&lifetimes, sig, body);
        this
    }

    /// Returns all injected parameters, including duplicates.
    pub(crate) fn params(&self) -> impl Iterator<Item = &Param> {
        self.tx.iter().chain(&self.guard).chain(&self.due).chain(&self.duplicates)
    }

    /// Adds `param`, which follows `position` parameters that callers pass.
    fn add(
        &mut self,
        marker: Attribute,
        param: PatType,
        position: usize,
        lifetimes: &mut Vec<Ident>,
        errors: &mut Errors,
    ) {
        let PatType { attrs, pat, mut ty, .. } = param;
        while let Type::Group(group) = *ty {
            ty = group.elem;
        }

        let name = name_of(&marker);
        let is_tx = name == "tx";
        let mut join = if is_tx { Join::parse(&marker, &pat, &ty, position, errors) } else { None };
        Elide(lifetimes).visit_type_mut(&mut ty);

        if let Some(cfg) = attrs.iter().find(|attr| attr.path().is_ident("cfg")) {
            errors.at(
                cfg,
                format!(
                    "`#[cfg]` is not supported on a `#[{name}]` parameter; put it on the function instead"
                ),
            );
        }

        let (slot, value, checked) = match name {
            "tx" => (&mut self.tx, "transaction", check_tx_type(&mut ty)),
            "guard" => (&mut self.guard, "guard", check_guard_type(&ty)),
            _ => (&mut self.due, "due time", Ok(())),
        };
        if slot.is_some() {
            let message = format!(
                "more than one parameter is marked `#[{name}]`, but a call has only one {value}; remove the extra \
                 parameter"
            );
            errors.at(&marker, message);
        }

        if let Err(error) = checked {
            errors.push(error);
            join = join.map(|join| Join { is_valid: false, ..join });
        }

        let param = Param { attrs, pat: *pat, ty: *ty, marker, join };
        if slot.is_none() {
            *slot = Some(param);
        } else {
            self.duplicates.push(param);
        }
    }
}

impl Param {
    /// Returns `true` if the pattern of the parameter is the identifier `name`.
    pub(crate) fn binds(&self, name: &Ident) -> bool {
        matches!(&self.pat, Pat::Ident(pat) if pat.ident == *name)
    }
}

fn check_tx_type(ty: &mut Type) -> syn::Result<()> {
    match ty {
        ty if is_foreign_to_orm(ty) => Err(syn::Error::new_spanned(
            ty,
            "zklock gives SeaORM its transaction as a `SeaOrmTx`; write `#[tx] db: &SeaOrmTx<'_, Postgres>` \
             (or `MySql` or `Sqlite`), and enable the feature `sea-orm` of zklock",
        )),
        Type::Reference(reference) if is_mutable(reference) => {
            let (Type::ImplTrait(_) | Type::Infer(_)) = &*reference.elem else { return Ok(()) };
            // Replacing the type with `()` prevents further errors about it.
            let written = std::mem::replace(&mut *reference.elem, syn::parse_quote!(()));
            Err(syn::Error::new_spanned(
                written,
                "the type of a `#[tx]` parameter selects the database, so it must be \
                 concrete; write a connection type such as `PgConnection`",
            ))
        }
        // SeaORM runs statements through a shared reference.
        Type::Reference(reference) if is_named(&reference.elem, ORM_TX) => Ok(()),
        ty => Err(syn::Error::new_spanned(
            ty,
            "a `#[tx]` parameter must be a mutable reference to a connection; write a \
             type such as `&mut PgConnection`",
        )),
    }
}

fn check_guard_type(ty: &Type) -> syn::Result<()> {
    match ty {
        Type::Reference(reference) if !is_mutable(reference) => Ok(()),
        ty => Err(syn::Error::new_spanned(
            ty,
            "a `#[guard]` parameter must be a shared reference; write `&Guard`",
        )),
    }
}

/// Returns the name of a marker, or an empty text for any other attribute.
fn name_of(attr: &Attribute) -> &'static str {
    MARKERS.into_iter().find(|name| attr.path().is_ident(name)).unwrap_or_default()
}

/// Removes the marker from a parameter and returns it.
fn take_marker(input: &mut FnArg, errors: &mut Errors) -> Option<Attribute> {
    let attrs = match input {
        FnArg::Receiver(receiver) => &mut receiver.attrs,
        FnArg::Typed(param) => &mut param.attrs,
    };
    let markers: Vec<Attribute> = attrs.extract_if(.., |attr| !name_of(attr).is_empty()).collect();

    for marker in &markers {
        let name = name_of(marker);
        if name != "tx" && marker.meta.require_path_only().is_err() {
            errors.at(marker, format!("`#[{name}]` takes no arguments; put the options in `#[zk_lock(..)]`"));
        }
    }
    if let [first, second, ..] = &*markers {
        errors.at(
            second,
            format!(
                "this parameter is already marked `#[{}]`; keep only one of the attributes",
                name_of(first)
            ),
        );
    }

    markers.into_iter().next()
}

/// A visitor that replaces named lifetimes with `'_` and records their names.
struct Elide<'a>(&'a mut Vec<Ident>);

impl VisitMut for Elide<'_> {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        let anonymous = Ident::new("_", lifetime.ident.span());
        let name = std::mem::replace(&mut lifetime.ident, anonymous);
        if name != "_" && name != "static" {
            self.0.push(name);
        }
    }

    // The lifetime of a reference is removed entirely: `&'a mut T` becomes `&mut T`.
    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        if let Some(lifetime) = reference.lifetime.take() {
            self.0.push(lifetime.ident);
        }
        visit_mut::visit_type_reference_mut(self, reference);
    }
}

/// Removes each of `lifetimes` from the generics and bounds of `sig`, unless the rest of the
/// function still uses it.
///
/// `#[async_trait]` adds a lifetime parameter for every reference parameter. Once an injected
/// parameter is removed, the compiler could not infer its lifetime at the call site.
fn remove_unused_lifetimes(lifetimes: &[Ident], sig: &mut Signature, body: &TokenStream) {
    let mut used = UsedLifetimes::default();
    used.in_tokens(body.clone());
    let Signature { inputs, output, generics, .. } = sig;
    inputs.iter_mut().for_each(|input| used.visit_fn_arg_mut(input));
    used.visit_return_type_mut(output);

    for param in &mut generics.params {
        if !matches!(param, GenericParam::Lifetime(_)) {
            used.visit_generic_param_mut(param);
        }
    }
    for predicate in generics.where_clause.iter_mut().flat_map(|clause| &mut clause.predicates) {
        if !matches!(predicate, WherePredicate::Lifetime(_)) {
            used.visit_where_predicate_mut(predicate);
        }
    }

    let is_unused = |lifetime: &Lifetime| {
        lifetimes.contains(&lifetime.ident) && !used.0.contains(&lifetime.ident.to_string())
    };
    retain(&mut generics.params, |param| match param {
        GenericParam::Lifetime(param) => {
            retain(&mut param.bounds, |bound| !is_unused(bound));
            !is_unused(&param.lifetime)
        }
        _ => true,
    });

    if let Some(clause) = &mut generics.where_clause {
        retain(&mut clause.predicates, |predicate| match predicate {
            WherePredicate::Lifetime(predicate) => {
                retain(&mut predicate.bounds, |bound| !is_unused(bound));
                !is_unused(&predicate.lifetime)
            }
            _ => true,
        });
    }
}

fn retain<T, P: Default>(list: &mut Punctuated<T, P>, mut keep: impl FnMut(&mut T) -> bool) {
    *list = std::mem::take(list)
        .into_pairs()
        .filter_map(|mut pair| keep(pair.value_mut()).then_some(pair))
        .collect();
}

/// A visitor that collects the names of all lifetimes that it sees.
///
/// It changes nothing, but implements `VisitMut` because `Visit` would require another feature of
/// syn.
#[derive(Default)]
struct UsedLifetimes(HashSet<String>);

impl UsedLifetimes {
    fn in_tokens(&mut self, tokens: TokenStream) {
        let mut quoted = false;
        for token in tokens {
            let quote = matches!(&token, TokenTree::Punct(punct) if punct.as_char() == '\'');
            match token {
                TokenTree::Ident(name) if quoted => {
                    self.0.insert(name.to_string());
                }
                TokenTree::Group(group) => self.in_tokens(group.stream()),
                _ => {}
            }
            quoted = quote;
        }
    }
}

impl VisitMut for UsedLifetimes {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        self.0.insert(lifetime.ident.to_string());
    }
}
