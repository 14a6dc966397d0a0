//! Generates the declaration of a `once` name, by which the runtime refuses a second function with that name when the
//! program connects.
//!
//! The declaration is a static, which cannot name `Self` or a type parameter of the `impl` block. The macro cannot see
//! that block, so the declaration describes the function's database and `Locks` only by how they are written.

use proc_macro2::{TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::FnArg;

use super::Expansion;
use crate::syntax::{mentions, place};

/// The names of each database and of its connection in sqlx.
const DATABASES: [(&str, &str); 3] =
    [("Postgres", "PgConnection"), ("MySql", "MySqlConnection"), ("Sqlite", "SqliteConnection")];

impl Expansion<'_> {
    /// Generates the item that declares the function's `once` name. A generic function declares nothing, and neither
    /// does test code, which links many unrelated programs into one.
    pub(super) fn declare_once_name(&self) -> Option<TokenStream> {
        let Self { plan, rt, name: function, .. } = self;
        let core = quote!(#rt::core);
        let name = plan.once_name().filter(|_| self.sig.generics.type_params().next().is_none())?;

        let scope = plan
            .once
            .as_ref()
            .map_or_else(|| quote!(#core::option::Option::Some(#name)), |once| self.scope(once));
        let locks = self.declared_locks();
        let database = self.written_database().map_or_else(
            || quote!(#core::option::Option::None),
            |database| quote!(#core::option::Option::Some(#database)),
        );

        Some(quote! {
            #[cfg(not(test))]
            #rt::declare! {
                #rt::DeclaredName {
                    name: #name,
                    scope: #scope,
                    locks: #locks,
                    database: #database,
                    function: #function,
                    module: #core::module_path!(),
                    closure: || #core::any::type_name_of_val(&|| ()),
                    file: #core::file!(),
                    line: #core::line!(),
                }
            }
        })
    }

    fn declared_locks(&self) -> TokenStream {
        let rt = &self.rt;
        let Some(locks) = &self.plan.locks else { return quote!(#rt::DeclaredLocks::Installed) };
        let locks = place(locks).to_token_stream();
        let text = locks.to_string();

        let Some(TokenTree::Ident(root)) = locks.into_iter().next() else {
            return quote!(#rt::DeclaredLocks::Other(#text));
        };
        let binds_root = |input: &FnArg| matches!(input, FnArg::Typed(param) if mentions(param.pat.to_token_stream(), &root.to_string()));
        if self.sig.inputs.iter().any(binds_root) {
            quote!(#rt::DeclaredLocks::Argument(#text))
        } else {
            quote!(#rt::DeclaredLocks::Other(#text))
        }
    }

    /// Returns the function's kind of database, unless an alias or a type parameter hides it.
    fn written_database(&self) -> Option<&'static str> {
        // Only PostgreSQL allows `once` beside `until_commit`.
        let Some(transaction) = &self.plan.transaction else { return Some("Postgres") };

        let is_written = |name| mentions(transaction.connection.to_token_stream(), name);
        let found =
            DATABASES.iter().find(|(database, connection)| is_written(database) || is_written(connection));
        found.map(|(database, _)| *database)
    }
}
