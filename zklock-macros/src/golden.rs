//! Compares the expansions of sample functions with the formatted copies in `golden/`.
//!
//! After an intended change to the generated code, run the tests with `UPDATE_GOLDEN=1` and review
//! the diff.
use std::{env, fs, path::Path};

use proc_macro2::TokenStream;
use quote::quote;

use crate::{expand, parse::args::Macro};

#[test]
fn plain() {
    golden(
        "plain",
        &quote!(path = "/orders/{id}/{order.region}-x", timeout = "1m 500ms"),
        &quote! {
            /// Documented.
            pub(crate) async fn pay(&self, id: u64, order: &Order) -> Result<Receipt, AppError> {
                #![allow(dead_code)]
                charge(id).await?;
                Ok(Receipt)
            }
        },
    );
}

#[test]
fn transactional() {
    golden(
        "transactional",
        &quote!(
            path = "/orders/{id}",
            fair = false,
            wait = "0s",
            locks = self.locks,
            transactional(pool = self.db, isolation = "serializable", unfenced)
        ),
        &quote! {
            async fn pay<'c>(
                &self,
                id: u64,
                #[tx] tx: &mut Transaction<'c, Postgres>,
                #[guard] guard: &Guard,
            ) -> Result<impl Display, AppError> {
                tx.execute("..").await?;
                Ok(guard.fencing_token())
            }
        },
    );
}

/// The page on the architecture follows this call.
#[test]
fn tutorial() {
    golden(
        "tutorial",
        &quote!(
            path = "/accounts/{account}",
            once(name = "pay", key = "{account} {key}", same = "{payment.cents}", keep = "30d"),
            retry = 3,
            locks = locks,
            transactional
        ),
        &quote! {
            async fn pay(
                State(locks): State<Locks>,
                Path(account): Path<i64>,
                key: IdempotencyKey,
                Json(payment): Json<Payment>,
                #[tx] tx: &mut PgConnection,
            ) -> Result<Json<Receipt>, PaymentError> {
                withdraw(account, payment.cents, tx).await
            }
        },
    );
}

#[test]
fn blocking() {
    golden(
        "blocking",
        &quote!(path = "/reports/{day}", timeout = "10m", blocking),
        &quote! {
            fn report(day: u32, #[guard] guard: &Guard) -> Result<Report, AppError> {
                guard.check()?;
                Ok(Report)
            }
        },
    );
}

#[test]
fn job() {
    golden(
        "job",
        &quote!(path = "/jobs/report", once_per = "5m", attempts = 3, timeout = "4m"),
        &quote! {
            async fn report(#[guard] guard: &Guard) -> Result<(), AppError> {
                send(guard.fencing_token()).await
            }
        },
    );
}

#[test]
fn transactional_job() {
    golden(
        "transactional_job",
        &quote!(
            path = "/jobs/payout",
            cron = "0 3 * * *",
            zone = "Europe/Berlin",
            timeout = "10m",
            transactional
        ),
        &quote! {
            async fn payout(#[due] due: Due, #[tx] tx: &mut PgConnection) -> Result<(), AppError> {
                pay(due.date(), tx).await
            }
        },
    );
}

#[test]
fn once() {
    golden(
        "once",
        &quote!(
            path = "/accounts/{from}/x",
            once(
                name = "shop::pay",
                key = "{key}",
                same = "{amount}/{from}",
                keep = "24h",
                scope = "/accounts/{}/x"
            ),
            transactional
        ),
        &quote! {
            async fn pay(
                from: u64,
                key: &str,
                amount: u64,
                #[tx] tx: &mut PgConnection,
            ) -> Result<Receipt, AppError> {
                tx.execute("..").await?;
                Ok(Receipt)
            }
        },
    );
}

#[test]
fn retry() {
    golden(
        "retry",
        &quote!(path = "/orders/{id}", locks = self.locks, retry = 3, transactional),
        &quote! {
            async fn pay(&mut self, id: u64, note: String, #[tx] tx: &mut PgConnection) -> Result<(), AppError> {
                self.charge(note, tx).await
            }
        },
    );
}

#[test]
fn several() {
    golden(
        "several",
        &quote!(path = ["/accounts/{id}" for id in to, audit], once(name = "pay", key = "{key}", skip(audit, to)), transactional),
        &quote! {
            async fn pay(audit: &LockPath, to: &[u64], key: &str, #[tx] tx: &mut PgConnection) -> Result<(), AppError> {
                charge(to, tx).await
            }
        },
    );
}

#[test]
fn on_error() {
    golden(
        "on_error",
        &quote!(
            path = path,
            timeout = "none",
            on_error = Self::failed,
            transactional(pool = pool, commit_if = done)
        ),
        &quote! {
            async fn pay(path: LockPath, pool: &PgPool, #[tx] tx: &mut PgConnection) {
                tx.execute("..").await;
            }
        },
    );
}

/// The input is a method that `#[async_trait]` has already rewritten.
#[test]
fn boxed() {
    golden(
        "boxed",
        &quote!(path = "/orders/{id}", transactional),
        &quote! {
            fn pay<'life0, 'life1, 'async_trait>(
                &'life0 self,
                id: u64,
                #[tx] tx: &'life1 mut PgConnection,
            ) -> ::core::pin::Pin<Box<
                dyn ::core::future::Future<Output = Result<(), AppError> > + ::core::marker::Send + 'async_trait,
            > >
            where
                'life0: 'async_trait,
                'life1: 'async_trait,
                Self: 'async_trait,
            {
                Box::pin(async move {
                    let __self = self;
                    let id = id;
                    let __ret: Result<(), AppError> = { __self.charge(id, tx).await };
                    __ret
                })
            }
        },
    );
}

/// The input has a `timeout` that is evaluated at run time.
#[test]
fn timeout_expression() {
    golden(
        "timeout_expression",
        &quote!(path = "/seats/{seat}", timeout = config.limit),
        &quote! {
            async fn book(config: &Config, seat: u64) -> Result<(), AppError> {
                mark(seat).await
            }
        },
    );
}

/// The input locks two templates in the transaction of its caller.
#[test]
fn until_commit() {
    golden(
        "until_commit",
        &quote!(path = ["/carts/{cart}", "/stock/item-{item}"], until_commit = tx),
        &quote! {
            async fn reserve(cart: u64, item: u64, tx: &mut PgConnection) -> Result<(), AppError> {
                mark(item, tx).await
            }
        },
    );
}

#[test]
fn without_lock() {
    let expanded = expand(
        Macro::Transactional,
        quote!(isolation = "read committed", retry = 3),
        quote! {
            async fn checkout(cart: &Cart, #[tx(join)] tx: &mut MySqlConnection) -> Result<(), AppError> {
                reserve(cart, tx).await
            }
        },
    );
    compare("without_lock", expanded);
}

#[test]
fn mistaken() {
    golden(
        "mistaken",
        &quote!(pth = "/orders/{id}", transactional),
        &quote! {
            async fn pay(id: u64, #[tx] tx: &mut PgConnection) -> Result<(), AppError> {
                charge(id, tx).await
            }
        },
    );
}

fn golden(name: &str, args: &TokenStream, item: &TokenStream) {
    compare(name, expand(Macro::Lock, args.clone(), item.clone()));
}

fn compare(name: &str, expanded: TokenStream) {
    // Some of the functions take `self`, so the expansion is wrapped in an `impl` block.
    let file = syn::parse2(quote!(impl Service { #expanded })).or_else(|_| syn::parse2(expanded)).unwrap();
    let expanded = prettyplease::unparse(&file);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name).with_extension("rs");
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(path, expanded).unwrap();
        return;
    }
    let expected = fs::read_to_string(&path).unwrap();
    assert_eq!(expanded, expected, "see {}, and run with UPDATE_GOLDEN=1 if it is to change", path.display());
}
