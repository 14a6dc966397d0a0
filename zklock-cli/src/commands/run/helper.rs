//! The helper processes of `run`.
//!
//! Each helper is this program, started with a special first argument. They are separate programs
//! because running code between `fork` and `exec` would need `unsafe`. clap does not know the
//! special arguments, so they appear neither in the help nor in the completions.

use std::{
    env,
    ffi::OsString,
    io::{self, Read},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{self, Child, Command, ExitCode, Stdio},
};

use rustix::process::{Pid, Signal, getpgrp, getpid, getppid, kill_process, kill_process_group};

use crate::{failure::code, output};

const LAUNCH: &str = "--internal-launch";
const WATCH: &str = "--internal-watch";
const FOREGROUND: &str = "--internal-foreground";

/// Runs a helper if the first argument names one, and returns its exit code.
pub(crate) fn run_if_requested() -> Option<ExitCode> {
    let mut args = env::args_os().skip(1);
    let code = match args.next()?.to_str()? {
        LAUNCH => launch(parse_pid(args.next())?, Command::new(args.next()?).args(args)),
        WATCH => watch(parse_pid(args.next())?),
        FOREGROUND => u8::from(rustix::termios::tcsetpgrp(io::stdin(), getpgrp()).is_err()),
        _ => return None,
    };
    Some(code.into())
}

/// Returns a process that stops itself, and executes `command` when it is continued.
pub(super) fn launcher(command: &[OsString]) -> io::Result<Command> {
    let mut launcher = Command::new(this_program()?);
    launcher.arg0("zklock").arg(LAUNCH).arg(process::id().to_string()).args(command);
    Ok(launcher)
}

fn launch(parent: Pid, command: &mut Command) -> u8 {
    // On Linux, the kernel kills the child with its parent, even if the watchdog is killed too. The
    // signal does not reach the child's own children.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    let is_supervised = || getppid() == Some(parent);
    if !is_supervised() || kill_process(getpid(), Signal::STOP).is_err() || !is_supervised() {
        return code::RUN_FAILED;
    }
    let error = command.exec();
    let program = output::escape(&command.get_program().to_string_lossy());
    output::print_error(&format!("zklock: cannot run {program}: {error}"));
    if error.kind() == io::ErrorKind::NotFound { code::NOT_FOUND } else { code::CANNOT_EXECUTE }
}

/// Starts a process that kills `group` when its standard input is closed. The kernel closes the
/// pipe when this process ends, even by SIGKILL.
pub(super) fn start_watchdog(group: Pid) -> io::Result<Child> {
    Command::new(this_program()?)
        // The name omits "zklock", so that killing all processes of that name spares the watchdog.
        .arg0("lock-watchdog")
        .args([WATCH, &group.as_raw_nonzero().to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        // In a group of its own, the watchdog survives a signal to the shell job that runs zklock.
        .process_group(0)
        .spawn()
}

fn watch(group: Pid) -> u8 {
    let _ = io::stdin().read_to_end(&mut Vec::new());
    u8::from(kill_process_group(group, Signal::KILL).is_err())
}

/// Makes the group of this process the foreground group of `terminal`.
///
/// A background process may do that only while it ignores SIGTTOU, and safe Rust cannot ignore a
/// signal. A shell can, and the helper inherits the setting from the shell.
pub(super) fn move_to_foreground(terminal: Stdio) -> io::Result<()> {
    Command::new("/bin/sh")
        .args(["-c", r#"trap '' TTOU; exec "$0" "$1""#])
        .arg(env::current_exe()?)
        .arg(FOREGROUND)
        .stdin(terminal)
        .status()
        .map(drop)
}

fn this_program() -> io::Result<PathBuf> {
    // This link stays valid if an upgrade replaces the program's file during the wait for the lock.
    let link = Path::new("/proc/self/exe");
    if cfg!(target_os = "linux") && link.exists() { Ok(link.to_owned()) } else { env::current_exe() }
}

fn parse_pid(text: Option<OsString>) -> Option<Pid> {
    text?.to_str()?.parse().ok().filter(|id| *id > 0).and_then(Pid::from_raw)
}
