//! Checks the compile errors for misuses of the attribute. Each file contains one kind of mistake,
//! because a macro error hides the compiler's later errors.

#[test]
fn refused() {
    let cases = trybuild::TestCases::new();
    cases.compile_fail("tests/ui/*.rs");
}
