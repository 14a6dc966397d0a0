/// Returns how often a test repeats something: `normal` times, or `long` times if
/// `ZKLOCK_TEST_LONG` is set, as it is in `scripts/test-before-release`.
pub fn size(normal: usize, long: usize) -> usize {
    if std::env::var_os("ZKLOCK_TEST_LONG").is_some() { long } else { normal }
}
