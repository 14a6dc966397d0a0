//! Fuzzes the parser of resume tokens.

#![no_main]

use zklock_runtime::ResumeToken;

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Ok(token) = text.parse::<ResumeToken>() {
        assert_eq!(token.to_string().parse::<ResumeToken>().ok(), Some(token));
    }
});
