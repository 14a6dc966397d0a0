//! The helper processes of `run`.
//!
//! Each helper is this program, started with a special first argument. They are separate programs
//! because running code between `fork` and `exec` would need `unsafe`. clap does not know the
//! special arguments, so they appear neither in the help nor in the completions.

use std::{
    env,
    ffi::OsString,
    io,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{self, Child, Command, ExitCode, Stdio},
};

use rustix::{
    io::Errno,
    process::{Pid, Signal, getpid, getppid, kill_current_process_group, kill_process},
};

use super::{processes, signals, watchdog};
use crate::{failure::code, output, usage};

/// The environment variable that marks the processes of a job. Its value is zklock's process id, a
/// colon, and a number that distinguishes this run from others with the same id.
pub(super) const SUPERVISOR: &str = "ZKLOCK_SUPERVISOR";

const LAUNCH: &str = "--internal-launch";
const WATCH: &str = "--internal-watch";
const FOREGROUND: &str = "--internal-foreground";
const INTERRUPT: &str = "--internal-interrupt";
const INTERRUPT_GROUP: &str = "--internal-interrupt-group";

/// Runs a helper if the first argument names one, and returns its exit code.
pub(crate) fn run_if_requested() -> Option<ExitCode> {
    let mut args = env::args_os().skip(1);
    let code = match args.next()?.to_str()? {
        LAUNCH => launch(parse_pid(args.next())?, Command::new(args.next()?).args(args)),
        WATCH => {
            watchdog::watch(parse_pid(args.next())?, &format!("{SUPERVISOR}={}", args.next()?.to_str()?));
            0
        }
        FOREGROUND => u8::from(rustix::termios::tcsetpgrp(io::stdin(), processes::own_group()?).is_err()),
        which @ (INTERRUPT | INTERRUPT_GROUP) => {
            let _ = match which {
                INTERRUPT => kill_process(getpid(), Signal::INT),
                _ => kill_current_process_group(Signal::INT),
            };
            // The signal has no effect if it is ignored, or if this is the init process of a container.
            signals::exit_code(Signal::INT.as_raw())
        }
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

    // The launcher stops itself until `Group::launch_if_ready` continues it. The supervisor may die
    // during that pause, so the launcher checks its parent again afterwards.
    let is_supervised = || getppid() == Some(parent);
    if !is_supervised() || kill_process(getpid(), Signal::STOP).is_err() || !is_supervised() {
        return code::RUN_FAILED;
    }

    let mut error = command.exec();
    // A script without `#!` is a shell script. glibc's `execvp` knows that, but musl's does not.
    if Errno::from_io_error(&error) == Some(Errno::NOEXEC) {
        let mut shell = Command::new("/bin/sh");
        error = shell
            .args(["-c", r#"exec "$0" "$@""#])
            .arg(command.get_program())
            .args(command.get_args())
            .exec();
    }

    let program = output::escape(&usage::shown_program(command.get_program()));
    output::print_error(&format!("zklock: cannot run {program}: {error}"));
    if error.kind() == io::ErrorKind::NotFound { code::NOT_FOUND } else { code::CANNOT_EXECUTE }
}

/// Starts a process that kills the job when its standard input is closed. The kernel closes the
/// pipe when this process ends, even by SIGKILL. `mark` is the job's value of `SUPERVISOR`.
pub(super) fn start_watchdog(group: Pid, mark: &str) -> io::Result<Child> {
    Command::new(this_program()?)
        // The name omits "zklock", so that killing all processes of that name spares the watchdog.
        .arg0("lock-watchdog")
        .args([WATCH, &group.to_string(), mark])
        // The watchdog of an outer `zklock run` must not kill this one before it has done its work.
        .env_remove(SUPERVISOR)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        // In a group of its own, the watchdog survives a signal to the shell job that runs zklock.
        .process_group(0)
        .spawn()
}

/// Ends this process with SIGINT, and returns only if that fails. With `includes_group`, the other
/// processes in its group get the signal too.
///
/// Safe Rust cannot remove a signal handler, but `exec` does.
pub(super) fn die_of_sigint(includes_group: bool) {
    if let Ok(program) = this_program() {
        let _ = Command::new(program).arg(if includes_group { INTERRUPT_GROUP } else { INTERRUPT }).exec();
    }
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
    processes::parse_id(text?.to_str()?)
}
