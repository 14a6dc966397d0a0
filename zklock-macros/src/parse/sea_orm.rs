//! Recognizes the connection types of SeaORM by their names.

use quote::ToTokens;
use syn::Type;

use crate::syntax::{is_mutable, mentions, ungrouped};

/// The SeaORM traits that accept either a transaction or a pool.
pub(crate) const ORM_TRAITS: [&str; 2] = ["ConnectionTrait", "TransactionTrait"];

/// The name of zklock's SeaORM connection.
pub(crate) const ORM_TX: &str = "SeaOrmTx";

/// Returns `true` if `ty` is a type for a SeaORM connection that a `#[tx]` parameter cannot have.
pub(crate) fn is_foreign_to_orm(ty: &Type) -> bool {
    let ty = match ungrouped(ty) {
        // `DbConn` may be the user's own alias for an sqlx connection.
        Type::Reference(reference) if is_mutable(reference) => return false,
        Type::Reference(reference) => &reference.elem,
        ty => ty,
    };
    ["DatabaseConnection", "DatabaseTransaction", "DbConn", ORM_TRAITS[0], ORM_TRAITS[1]]
        .iter()
        .any(|name| mentions(ty.to_token_stream(), name))
}
