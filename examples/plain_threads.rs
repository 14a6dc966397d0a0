//! Draws invoice numbers from a file on eight threads, without an async runtime.
//!
//! Run it with `cargo run --example plain_threads`. If you pass a folder, the program keeps its files there,
//! and several processes can share them. No number is drawn twice.

use std::{
    env, fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    thread,
};

use zklock::{Guard, Locks, zk_lock};

#[zk_lock(path = "/invoices/number", timeout = "1m", blocking)]
fn next_number(file: &Path, #[guard] guard: &Guard) -> anyhow::Result<u32> {
    let last: u32 = match fs::read_to_string(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => 0,
        text => text?.parse()?,
    };
    // zklock cannot stop this thread, so the function checks that it still has the lock.
    guard.check()?;
    fs::write(file, (last + 1).to_string())?;
    Ok(last + 1)
}

fn main() -> anyhow::Result<()> {
    let temporary = tempfile::tempdir()?;
    let folder = env::args_os().nth(1).map_or_else(|| temporary.path().to_owned(), PathBuf::from);
    let address = format!("sqlite:{}", folder.join("invoices.db").display());
    zklock::blocking::wait(Locks::builder(&address))?.install();

    let file = folder.join("last-number");
    thread::scope(|scope| {
        for thread in [(); 8].map(|()| scope.spawn(|| next_number(&file))) {
            println!("invoice {}", thread.join().expect("`next_number` does not panic")?);
        }
        Ok(())
    })
}
