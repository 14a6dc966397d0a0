//! The implementation for Windows.

use std::os::windows::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use super::{Signal, needs_linux};

pub(crate) type OwnedSocket = std::os::windows::io::OwnedSocket;

/// On Windows, `SO_REUSEADDR` would even allow binding a port on which another program listens.
pub(crate) const NEEDS_REUSEADDR: bool = false;

pub(crate) fn create_temporary_folder(name: &str) -> io::Result<PathBuf> {
    // A canonical path would start with `\\?\`, and that `?` would end the file name in a URL.
    let path = env::temp_dir().join(name);
    fs::create_dir(&path)?;
    Ok(path)
}

pub(crate) fn watchdog(folder: &Path) -> io::Result<Command> {
    // This flag gives the watchdog a hidden console of its own, which Ctrl-C does not reach.
    const CREATE_NO_WINDOW: u32 = 0x0800_0000;

    // The script contains only the folder's generated name, so it needs no quoting.
    let (parent, name) = folder.parent().zip(folder.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let name = name.display();
    // `set /p` reads the standard input. The removal is repeated, because Windows may close that
    // pipe before it closes the other files of the test process.
    let script = format!("set /p line= & for /l %i in (1,1,100) do if exist {name} rmdir /s /q {name}");
    let mut command = Command::new("cmd.exe");
    command.args(["/d", "/e:on", "/c"]).raw_arg(script).current_dir(parent).creation_flags(CREATE_NO_WINDOW);
    Ok(command)
}

/// Windows allows millions of open files by default.
pub(crate) fn raise_open_file_limit() {}

pub(crate) fn server_command(_: &Path, _: Option<(u32, u32)>) -> io::Result<Command> {
    Err(needs_linux())
}

pub(crate) fn send_signal(_: u32, _: Signal) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "Windows has no signals"))
}

pub(crate) fn is_root() -> bool {
    false
}

pub(crate) fn is_executable(file: &Path) -> bool {
    file.with_extension("exe").is_file()
}

pub(crate) fn set_mode(_: &Path, _: u32) -> io::Result<()> {
    Err(needs_linux())
}

pub(crate) fn set_owner(_: &Path, _: u32, _: u32) -> io::Result<()> {
    Err(needs_linux())
}
