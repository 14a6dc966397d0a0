//! Warns about the parameters of a `blocking` function that look like connections.
//!
//! Synchronous programs often hide a connection behind an alias, so this check accepts more names than the one
//! for async functions. It also matches correct programs, so `deny(warnings)` does not make it an error.

use quote::ToTokens;
use syn::{FnArg, Signature, Type, spanned::Spanned};

use super::{EARLY_RELEASE, has_bound, hides_connection, is_connection, name, optional};
use crate::{
    errors::Warning,
    syntax::{is_mutable, mentions, ungrouped},
};

/// The traits of diesel, `diesel_migrations` and postgres that accept a connection.
const TRAITS: [&str; 6] = [
    "BoxableConnection",
    "Connection",
    "GenericClient",
    "LoadConnection",
    "MigrationHarness",
    "SimpleConnection",
];

/// Returns a warning for each parameter through which a caller may pass an open transaction.
pub(crate) fn warnings(sig: &Signature) -> impl Iterator<Item = Warning> {
    sig.inputs.iter().filter_map(|input| {
        let FnArg::Typed(param) = input else { return None };
        let name = name(param).filter(|name| may_be_connection(name, &param.ty, sig))?;
        Some(Warning {
            name: EARLY_RELEASE,
            span: param.ty.span(),
            message: message(&name),
            is_deniable: false,
        })
    })
}

fn may_be_connection(name: &str, ty: &Type, sig: &Signature) -> bool {
    let Type::Reference(reference) = ungrouped(optional(ty).unwrap_or(ty)) else {
        return hides_connection(ty, sig);
    };
    let referent = ungrouped(&reference.elem);
    let has = |word: &str| mentions(referent.to_token_stream(), word);
    let type_name = match referent {
        Type::Path(path) => path.path.segments.last().map(|last| last.ident.to_string()).unwrap_or_default(),
        _ => String::new(),
    };
    // A shared reference to a `Transaction` is often a record of the application.
    let is_transaction = is_connection(referent)
        && (is_mutable(reference) || has("'") || has("rusqlite") || ["tx", "txn"].contains(&name));
    let has_such_name = ["Conn", "Connection"].iter().any(|end| type_name.ends_with(end))
        || ["conn", "connection"].contains(&name);
    let has_such_trait = has_bound(referent, sig, &TRAITS) || has("dyn") && TRAITS.into_iter().any(has);
    (is_transaction || has_such_name || has_such_trait) && !has("redis")
}

fn message(name: &str) -> String {
    format!(
        "if `{name}` is inside a transaction, that transaction commits after the lock is released, which loses \
         updates. For diesel on PostgreSQL, take a `&mut PgConnection`, enable zklock's feature `diesel-2` and \
         write `until_commit = {name}`; otherwise lock the function that commits. If callers never pass an open \
         transaction, write `until_commit = false`"
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_usual_spellings_of_a_connection_get_a_warning() {
        let warns =
            |param: &str| super::warnings(&syn::parse_str(&format!("fn pay({param})")).unwrap()).count() == 1;
        for param in [
            "db: &mut diesel::PgConnection",
            "db: &mut PooledConnection<M>",
            "db: &mut PgPooledConnection",
            "db: Option<&mut Conn>",
            "db: &Connection",
            "db: &mut impl MigrationHarness<Pg>",
            "db: &mut dyn BoxableConnection<Pg>",
            "db: impl PgExecutor<'_>",
            "db: &Transaction<'_>",
            "tx: &Transaction",
            "conn: &mut Db",
        ] {
            assert!(warns(param), "{param}");
        }
        for param in [
            "db: &Pool<ConnectionManager<PgConnection>>",
            "payment: &Transaction",
            "conn: &mut redis::Connection",
            "tx: &Sender<u8>",
        ] {
            assert!(!warns(param), "{param}");
        }
    }
}
