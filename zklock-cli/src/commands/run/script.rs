//! Explains "No such file" for a script that exists. The missing file is then its interpreter.

use std::{
    env,
    ffi::OsStr,
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

/// The number of bytes that Linux reads to find the interpreter.
const LONGEST_LINE: u64 = 256;

/// Warns if `program` is a script whose `#!` line cannot work.
pub(super) fn warn_about_interpreter(program: &OsStr) {
    let Some(line) = interpreter_line(program) else { return };
    let program = program.display();
    if line.ends_with('\r') {
        tracing::warn!("the script {program} has Windows line ends (CRLF); convert it with dos2unix");
    } else if let Some(interpreter) = line.split_whitespace().next()
        && !Path::new(interpreter).exists()
    {
        tracing::warn!("the script {program} exists, but its interpreter {interpreter} does not");
    }
}

fn interpreter_line(program: &OsStr) -> Option<String> {
    let candidates = if program.as_encoded_bytes().contains(&b'/') {
        vec![PathBuf::from(program)]
    } else {
        env::split_paths(&env::var_os("PATH")?).map(|folder| folder.join(program)).collect()
    };
    let file = File::open(candidates.iter().find(|file| file.is_file())?).ok()?;
    let mut start = Vec::new();
    file.take(LONGEST_LINE).read_to_end(&mut start).ok()?;
    String::from_utf8_lossy(&start).strip_prefix("#!")?.split('\n').next().map(str::to_owned)
}
