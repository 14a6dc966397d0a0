//! One function for each form of record that `once` stores, as docs/internals/formats.md lists them.
//!
//! `functions` defines them for both versions, which must select the same records. The committed dumps contain
//! these records, so the paths, keys, names and results must stay as they are.

mod functions;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    support::{Outcome, until},
    versions::{Refused, Service},
};

/// A service with the functions that have `once`.
pub(crate) trait Keys: Service {
    /// Adds `amount` to the table `counter` once for each `key`, and returns the new value of the counter.
    async fn pay(&self, key: &str, amount: i64) -> Result<i64, Refused>;

    /// Calls the function of `form` with the paths and the key that belong to `id`.
    ///
    /// The body increments the table `effects`. The call returns the new value, unless the form has no result.
    async fn request(&self, form: Form, id: u32, cents: i64) -> Result<Option<i64>, Refused>;

    /// Makes a request that always has the same key, and whose record lasts for `keep`. Returns the new value of `effects`.
    async fn request_with_keep(&self, keep: Option<Duration>) -> Result<i64, Refused>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// The scope is the path template, and the key has several values that need escaping.
    Template,
    /// There is no key, so the scope is the path. The result is `()`.
    NoKey,
    PathExpression,
    List,
    /// The list has a `for` and no key, and is so long that its scope and its path are stored as hashes.
    LongList,
    /// The key and the value of `same` are stored as hashes.
    LongKey,
    /// The attribute has a `name` and a `keep`.
    Named,
    /// The values of `same` do not implement `Display`, and are stored after `json:`.
    SameAsJson,
    /// `commit_if` commits an error, which is stored after `Err:`.
    CommittedError,
    /// The result is a status code and a `Json` of axum.
    Response,
    /// The function has `until_commit`. Today that needs PostgreSQL, so a joining function replaces it elsewhere.
    UntilCommit,
    /// The call uses `Lock::once` instead of the attribute.
    Builder,
    /// There is no `scope`, so the name is the scope. Release 0.2.0 hashes a short `same` only in this form.
    Unscoped,
}

impl Form {
    /// The dumps contain the results of the forms in this order.
    pub(crate) const ALL: &[Self] = &[
        Self::Template,
        Self::NoKey,
        Self::PathExpression,
        Self::List,
        Self::LongList,
        Self::LongKey,
        Self::Named,
        Self::SameAsJson,
        Self::CommittedError,
        Self::Response,
        Self::UntilCommit,
        Self::Builder,
        Self::Unscoped,
    ];

    /// The forms in the dumps of 0.1.12.
    pub(crate) const OF_0_1: &[Self] = Self::ALL.split_at(12).0;

    fn compares_cents(self) -> bool {
        matches!(
            self,
            Self::Template
                | Self::LongKey
                | Self::SameAsJson
                | Self::UntilCommit
                | Self::Builder
                | Self::Unscoped
        )
    }
}

const EFFECTS: &str = "SELECT value FROM effects";
const CENTS: i64 = 250;

/// Creates the table `effects`, and commits request 1 in every form.
pub(crate) async fn store_records(service: &impl Keys) -> Outcome {
    service.execute("CREATE TABLE effects (value BIGINT NOT NULL)").await?;
    service.execute("INSERT INTO effects VALUES (0)").await?;

    expect_results(service, Form::ALL, 1, 0).await?;
    assert_eq!(service.number(EFFECTS).await?, i64::try_from(Form::ALL.len())?);
    Ok(())
}

/// Checks that `service` replays the requests that [`store_records`] has made in `forms`, and still runs new ones.
pub(crate) async fn continue_from_records(service: &impl Keys, forms: &[Form]) -> Outcome {
    let stored = i64::try_from(forms.len())?;
    expect_results(service, forms, 1, 0).await?;
    for &form in forms.iter().filter(|form| form.compares_cents()) {
        let refused = service.request(form, 1, CENTS + 1).await;
        assert_eq!(refused.map_err(|error| error.kind), Err("key reused"), "{form:?}");
    }
    assert_eq!(service.number(EFFECTS).await?, stored, "a repeat has run its body");

    expect_results(service, forms, 2, stored).await?;
    assert_eq!(service.number(EFFECTS).await?, 2 * stored);
    Ok(())
}

/// Makes the request `id` in each of `forms`, and expects the results of the effects that follow `earlier_effects`.
async fn expect_results(service: &impl Keys, forms: &[Form], id: u32, earlier_effects: i64) -> Outcome {
    for (&form, effect) in forms.iter().zip(earlier_effects + 1..) {
        let result = service.request(form, id, CENTS).await.map_err(|error| format!("{form:?}: {error}"))?;
        assert_eq!(result, (form != Form::NoKey).then_some(effect), "{form:?}");
    }
    Ok(())
}

/// Lets both services make the same new request at the same time, in every form.
pub(crate) async fn race(a: &impl Keys, b: &impl Keys) -> Outcome {
    for &form in Form::ALL {
        let before = a.number(EFFECTS).await?;
        let both = tokio::try_join!(a.request(form, 3, CENTS), b.request(form, 3, CENTS));
        let (first, second) = both.map_err(|error| format!("{form:?}: {error}"))?;

        assert_eq!(first, second, "{form:?}");
        assert_eq!(a.number(EFFECTS).await?, before + 1, "{form:?}");
    }
    Ok(())
}

/// Checks that a record of `a` expires for `b`, and that `a` then replays the record with which `b` has replaced it.
pub(crate) async fn replace_an_expired_record(a: &impl Keys, b: &impl Keys) -> Outcome {
    let first = a.request_with_keep(Some(Duration::from_millis(1))).await?;

    let a_day = Some(Duration::from_hours(24));
    until("the record to expire", async || b.request_with_keep(a_day).await.unwrap() != first).await?;

    assert_eq!(a.request_with_keep(a_day).await?, first + 1);
    assert_eq!(a.number(EFFECTS).await?, first + 1);
    Ok(())
}

/// A value for `same` that does not implement `Display`. Its fields are not in the order of their names.
#[derive(Serialize)]
struct Order {
    item: &'static str,
    cents: i64,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct Receipt {
    effect: i64,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
enum Rejection {
    Declined { effect: i64 },
    Failed(String),
}

fn is_final(result: &Result<i64, Rejection>) -> bool {
    !matches!(result, Err(Rejection::Failed(_)))
}

/// Defines the bodies that the functions of both versions share, and implements [`Keys`] for `$service`.
///
/// The caller's scope provides the annotated functions.
macro_rules! implement_keys {
    ($service:ty, $connection:ident) => {
        async fn add_to_counter(tx: &mut sqlx::$connection, amount: i64) -> Result<i64, Refused> {
            let update = format!("UPDATE counter SET value = value + {amount}");
            sqlx::query(sqlx::AssertSqlSafe(update)).execute(&mut *tx).await?;
            Ok(sqlx::query_scalar("SELECT value FROM counter").fetch_one(tx).await?)
        }

        async fn add_effect(tx: &mut sqlx::$connection) -> Result<i64, Refused> {
            sqlx::query("UPDATE effects SET value = value + 1").execute(&mut *tx).await?;
            Ok(sqlx::query_scalar(super::EFFECTS).fetch_one(tx).await?)
        }

        impl super::Keys for $service {
            async fn pay(&self, key: &str, amount: i64) -> Result<i64, Refused> {
                pay(&self.locks, key, amount).await
            }

            async fn request(&self, form: Form, id: u32, cents: i64) -> Result<Option<i64>, Refused> {
                let locks = &self.locks;
                // The key contains the separator of the key templates, and the escape character.
                let key = &format!("key {id}\\é");

                // Without boxes, the futures of all forms would overflow the stack in a debug build.
                let effect = match form {
                    Form::Template => Box::pin(template(locks, id, key, cents)).await?,
                    Form::NoKey => return Box::pin(no_key(locks, id)).await.map(|()| None),
                    Form::PathExpression => Box::pin(path_expression(locks, id, key)).await?,
                    Form::List => Box::pin(list(locks, id + 1, id, key)).await?,
                    Form::LongList => {
                        let items: Vec<_> = (0..5).map(|item| format!("{id}-{item:0>110}")).collect();
                        Box::pin(long_list(locks, &items)).await?
                    }
                    Form::LongKey => {
                        Box::pin(long_key(locks, &key.repeat(100), &format!("{cents:0>600}"))).await?
                    }
                    Form::Named => Box::pin(named(locks, key)).await?,
                    Form::SameAsJson => {
                        let order = Order { item: "book", cents };
                        Box::pin(same_as_json(locks, key, &order, Some(7), None)).await?
                    }
                    Form::CommittedError => match Box::pin(committed_error(locks, key)).await {
                        Err(Rejection::Declined { effect }) => effect,
                        other => panic!("the call was not declined: {other:?}"),
                    },
                    Form::Response => {
                        let (status, Json(receipt)) = Box::pin(response(locks, key)).await?;
                        assert_eq!(status, StatusCode::CREATED);
                        receipt.effect
                    }
                    Form::UntilCommit => Box::pin(request_until_commit(self, key, cents)).await?,
                    Form::Builder => {
                        let call = locks.mutex("/built").once("built", key).same(cents.to_string());
                        let body = async |tx: &mut sqlx::$connection| add_effect(tx).await;
                        Box::pin(call.run(&self.pool, body)).await?
                    }
                    Form::Unscoped => Box::pin(unscoped(locks, key, cents)).await?,
                };
                Ok(Some(effect))
            }

            async fn request_with_keep(&self, keep: Option<std::time::Duration>) -> Result<i64, Refused> {
                let call =
                    self.locks.mutex("/expiring").timeout(crate::support::SOON).once("expiring", "key");
                let body = async |tx: &mut sqlx::$connection| add_effect(tx).await;
                Box::pin(call.keep(keep).run(&self.pool, body)).await
            }
        }
    };
}
use implement_keys;
