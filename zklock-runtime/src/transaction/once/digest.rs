//! The text that a record stores for a value of `same` that has no `Display`. Stored records have
//! this text, so it must not change.

use std::fmt::Display;

use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::{collect, error::Error};

/// Returns a hash of the JSON of `value`, because a request body may be large or confidential. The
/// keys of objects are sorted, because two equal `HashMap`s iterate in different orders.
pub(crate) fn digest<T: Serialize + ?Sized>(value: &T) -> Result<String, Error> {
    // `to_value` cannot be interrupted, so make sure first that the JSON ends.
    let json = collect::check_json_length(value)
        .and_then(|()| serde_json::to_value(value).map_err(|error| error.to_string()));
    let mut json = json.map_err(|error| {
        Error::config(format!(
            "`same` cannot compare a `{}`, because it cannot be converted to JSON ({error}); name its \
             fields in `same`, or implement `Display` for it",
            std::any::type_name::<T>()
        ))
    })?;
    json.sort_all_objects();
    Ok(format!("json:{}", hex::encode(Sha256::digest(json.to_string()))))
}

/// Does the same as [`digest`] for an optional value, which is compared by its `Display` text.
pub(crate) fn digest_of_option(value: Option<&impl Display>) -> Result<String, Error> {
    digest(&value.map(|value| collect::same_text(value)).transpose()?)
}
