//! Fuzzes the validation of paths and the encoding of values.

#![no_main]

use zklock_runtime::LockPath;

libfuzzer_sys::fuzz_target!(|texts: (&str, &str)| {
    let (one, other) = texts;
    if let Ok(path) = LockPath::new(one) {
        assert_eq!(path.as_str(), one);
    }
    let Ok(path) = LockPath::from_segments([one, other]) else { return };
    assert!(LockPath::new(path.as_str()).is_ok(), "{path} is invalid");
    assert_eq!(path.as_str().matches('/').count(), 2, "a value has left its segment in {path}");
    if let Ok(swapped) = LockPath::from_segments([other, one]) {
        assert_eq!(path == swapped, one == other, "different values share the lock {path}");
    }
});
