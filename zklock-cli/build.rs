//! Stops a build for Windows with one sentence, instead of an error for each missing system call.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var_os("CARGO_CFG_UNIX").is_none() {
        println!("cargo::error=The `zklock` command needs a Unix system, such as Linux, macOS or WSL.");
    }
}
