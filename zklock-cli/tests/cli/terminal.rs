//! Runs `zklock` on a pseudo-terminal.

use std::{
    fs::{File, OpenOptions},
    io::{Read, Write},
    os::unix::fs::OpenOptionsExt,
    thread,
};

use rustix::{
    fs::OFlags,
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
};
use tokio::{process::Child, sync::mpsc};

use crate::support::{BINARY, Site, Store, within_deadline};

/// A shell script that runs in a new session, with a controlling terminal.
pub(crate) struct Terminal {
    keyboard: File,
    output: mpsc::UnboundedReceiver<u8>,
    _shell: Child,
}

impl Terminal {
    /// Starts `script`, in which `$ZKLOCK` is the path of the binary.
    pub(crate) fn start(site: &Site, script: &str) -> Self {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
        grantpt(&master).unwrap();
        unlockpt(&master).unwrap();
        let name = ptsname(&master, Vec::new()).unwrap().into_string().unwrap();
        let mut options = OpenOptions::new();
        options.read(true).write(true).custom_flags(OFlags::NOCTTY.bits().cast_signed());
        let device = || options.open(&name).unwrap();
        let mut command = site.command("setsid");
        command.args(["--ctty", "sh", "-c", script]).env("ZKLOCK", BINARY);
        let shell = command.stdin(device()).stdout(device()).stderr(device()).spawn().unwrap();

        let keyboard = File::from(master);
        let mut screen = keyboard.try_clone().unwrap();
        let (sender, output) = mpsc::unbounded_channel();
        thread::spawn(move || {
            let mut byte = [0];
            while screen.read_exact(&mut byte).is_ok() && sender.send(byte[0]).is_ok() {}
        });
        Self { keyboard, output, _shell: shell }
    }

    pub(crate) fn press(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).unwrap();
    }

    /// Reads the output up to and including `text`.
    pub(crate) async fn expect(&mut self, text: &str) {
        let mut seen = Vec::new();
        while !seen.ends_with(text.as_bytes()) {
            let byte = within_deadline(self.output.recv()).await;
            seen.push(byte.unwrap_or_else(|| panic!("no {text:?} in {:?}", String::from_utf8_lossy(&seen))));
        }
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
    let script = r#"set -m; "$ZKLOCK" run /job -- timeout 600 sed 's/^/got /'; echo "code $?""#;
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
