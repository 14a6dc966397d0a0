//! Runs `zklock` on a pseudo-terminal.

use std::{
    fs::{File, OpenOptions},
    io::{Read, Write},
    os::unix::fs::OpenOptionsExt,
    thread,
};

use rustix::{
    fs::OFlags,
    pty::{grantpt, ptsname, unlockpt},
};
use tokio::{process::Child, sync::mpsc};

use crate::support::{BINARY, Site, Store, wait_until_reaped, within_deadline};

/// A shell script that runs in a new session, with a controlling terminal.
pub(crate) struct Terminal {
    keyboard: File,
    output: mpsc::UnboundedReceiver<u8>,
    _shell: Child,
}

impl Terminal {
    /// Starts `script`, in which `$ZKLOCK` is the path of the binary.
    pub(crate) fn start(site: &Site, script: &str) -> Self {
        let mut options = OpenOptions::new();
        options.read(true).write(true).custom_flags(OFlags::NOCTTY.bits().cast_signed());
        // `posix_openpt` opens the same file, but cannot set close-on-exec on macOS.
        let master = options.open("/dev/ptmx").unwrap();
        grantpt(&master).unwrap();
        unlockpt(&master).unwrap();
        let name = ptsname(&master, Vec::new()).unwrap().into_string().unwrap();
        let device = || options.open(&name).unwrap();
        let mut command = site.command("setsid");
        command.args(["--ctty", "sh", "-c", script]).env("ZKLOCK", BINARY);
        let shell = command.stdin(device()).stdout(device()).stderr(device()).spawn().unwrap();

        let mut screen = master.try_clone().unwrap();
        let (sender, output) = mpsc::unbounded_channel();
        thread::spawn(move || {
            let mut byte = [0];
            while screen.read_exact(&mut byte).is_ok() && sender.send(byte[0]).is_ok() {}
        });
        Self { keyboard: master, output, _shell: shell }
    }

    pub(crate) fn press(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).unwrap();
    }

    /// Returns the output up to and including `text`.
    pub(crate) async fn expect(&mut self, text: &str) -> String {
        let mut seen = Vec::new();
        while !seen.ends_with(text.as_bytes()) {
            let byte = within_deadline(self.output.recv()).await;
            seen.push(byte.unwrap_or_else(|| panic!("no {text:?} in {:?}", String::from_utf8_lossy(&seen))));
        }
        String::from_utf8_lossy(&seen).into_owned()
    }
}

#[tokio::test]
async fn the_command_reads_the_terminal_and_the_calling_script_gets_it_back() {
    let site = Site::new(Store::Sqlite).await;
    let script = r#""$ZKLOCK" run /job -- sh -c 'read a; echo "child got $a"'; read b; echo "script got $b""#;
    let mut terminal = Terminal::start(&site, script);
    terminal.press("one\n");
    terminal.expect("child got one").await;
    terminal.press("two\n");
    terminal.expect("script got two").await;
}

#[tokio::test]
async fn a_shell_job_survives_ctrl_z_and_ends_on_ctrl_c() {
    let site = Site::new(Store::Sqlite).await;
    // `set -m` turns on job control, as in an interactive shell. timeout(1) ignores SIGTTIN, so its
    // child can read only if the group gets the terminal without asking.
    let script = r#"set -m; trap : INT; "$ZKLOCK" run /job -- timeout 600 sed 's/^/got /'; echo "code $?""#;
    let mut terminal = Terminal::start(&site, script);
    terminal.press("one\n");
    terminal.expect("got one").await;
    terminal.press("\x1a");
    terminal.expect("^Z").await;
    terminal.press("two\n");
    terminal.expect("got two").await;
    terminal.press("\x03");
    terminal.expect("code 130").await;
}

/// A program that asks a question, and prints the answer.
const ASK: &str = r#"sh -c 'read a; echo "got $a"'"#;

#[tokio::test]
async fn nested_commands_can_prompt() {
    let site = Site::new(Store::Sqlite).await;
    std::fs::write(site.file("inner"), format!("\"$ZKLOCK\" run /c -- {ASK}; read b; echo \"inner got $b\""))
        .unwrap();
    let script = r#""$ZKLOCK" run /a -- "$ZKLOCK" run /b -- sh inner; read c; echo "outer got $c""#;
    let mut terminal = Terminal::start(&site, script);
    for (answer, reply) in [("one\n", "got one"), ("two\n", "inner got two"), ("three\n", "outer got three")]
    {
        terminal.press(answer);
        terminal.expect(reply).await;
    }
}

/// Starts a bash script that runs `zklock run /job ARGS`, and then prints a line. The calling shell
/// survives Ctrl-C, and prints the script's exit status.
fn start_script(site: &Site, args: &str) -> Terminal {
    std::fs::write(site.file("script"), format!("\"$ZKLOCK\" run /job {args}\necho continued")).unwrap();
    Terminal::start(site, r#"trap : INT; bash script; echo "status $?.""#)
}

async fn expect_ctrl_c_to_stop_the_script(mut terminal: Terminal) {
    terminal.press("\x03");
    let screen = terminal.expect("status ").await + &terminal.expect(".").await;
    assert!(screen.ends_with("status 130.") && !screen.contains("continued"), "{screen}");
}

#[tokio::test]
async fn ctrl_c_stops_the_calling_script_and_releases_the_lock() {
    let site = Site::new(Store::Sqlite).await;
    let prompt = "sh -c 'read a; echo ready; read b'";
    for args in [
        "-- sh -c 'echo ready; exec sleep 600'",
        r#"-- sh -c 'trap "exit 130" INT; sleep 600 & echo ready; wait'"#,
        "--linger 1h -- sh -c 'sleep 600 & echo ready; exec sleep 600'",
        // After a prompt, the terminal sends SIGINT only to the job.
        &format!("--wait 1m --at-least 1h -- {prompt}"),
        &format!("-- \"$ZKLOCK\" run /inner -- {prompt}"),
    ] {
        let mut terminal = start_script(&site, args);
        terminal.press("\n");
        terminal.expect("ready").await;
        expect_ctrl_c_to_stop_the_script(terminal).await;
        site.wait_for_queue(0).await;
    }
}

#[tokio::test]
async fn ctrl_c_stops_the_calling_script_during_the_wait_for_the_lock() {
    let site = Site::new(Store::Sqlite).await;
    let locks = site.locks().await;
    let _guard = locks.mutex("/job").timeout(None).acquire().await.unwrap();
    let terminal = start_script(&site, "-- true");
    site.wait_for_queue(2).await;
    expect_ctrl_c_to_stop_the_script(terminal).await;
}

#[tokio::test]
async fn ctrl_c_stops_the_calling_script_after_the_command_has_exited() {
    let site = Site::new(Store::Sqlite).await;
    for args in ["--wait 1m --at-least 1h -- sh -c 'echo $$.'", "--linger 1h -- sh -c 'sleep 600 & echo $$.'"]
    {
        let mut terminal = start_script(&site, args);
        wait_until_reaped(terminal.expect(".").await.trim_end_matches('.')).await;
        expect_ctrl_c_to_stop_the_script(terminal).await;
    }
}
