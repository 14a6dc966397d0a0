//! Fuzzes the parsers of lock store addresses.

#![no_main]

#[macro_use]
#[path = "../../../zklock-runtime/src/debug.rs"]
mod debug;

#[path = "../../../zklock-runtime/src/api/builder/address/mod.rs"]
mod address;
#[path = "../../../zklock-runtime/src/store/redis/address/mod.rs"]
mod redis_address;
#[path = "../../../zklock-runtime/src/typed/mod.rs"]
pub mod typed;
#[path = "../../../zklock-runtime/src/store/zookeeper/address/mod.rs"]
mod zookeeper_address;

use zookeeper_address::Address;

/// Replaces the runtime's error, whose constructors are private.
mod error {
    pub(crate) struct Error(String);

    impl Error {
        pub(crate) fn config(reason: String) -> Self {
            Self(reason)
        }
    }
}

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Ok(address) = Address::parse(text) {
        let options = text.find('?').map_or("", |at| &text[at..]);
        let written = format!("zk://{}{}{options}", address.servers(), address.chroot());
        assert_eq!(Address::parse(&written), Ok(address), "{written:?} is another address");
    }
    if let Some(suggestion) = Address::meant_by(text) {
        assert!(Address::parse(&suggestion).is_ok(), "the suggestion {suggestion:?} is invalid");
    }
    let normalized = address::normalize(text);
    if redis_address::is_address(&normalized) {
        let _ = redis_address::parse(&normalized);
    }
    let _ = (typed::without_secrets(text), address::advice(text), address::misplaced_password(text));

    // Whatever follows the first character of a password, that character must not be shown.
    if !text.contains('\u{2603}') {
        let url = format!("postgres://user:\u{2603}{text}@host/database");
        assert!(!typed::without_secrets(&url).contains('\u{2603}'), "the password of {url:?} is shown");
    }
});
