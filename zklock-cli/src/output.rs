//! Prints results and failures as text or JSON, and asks for confirmation.
//!
//! Paths and identities come from other processes, and often contain values from their users. A
//! control character in such a value could forge a line of output or send a command to the
//! operator's terminal. Pass all text that comes from the lock store through `escape`.

use std::{
    fmt::Write as _,
    io::{self, IsTerminal, Write as _},
    process,
};

use serde_json::{Value, json};

use crate::failure::Failure;

#[derive(clap::Args)]
pub(crate) struct Output {
    /// Print results and errors as JSON, one value per line
    ///
    /// Warnings stay text. An error is the last line of standard error, and has the fields `error`
    /// and `message`.
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

impl Output {
    /// Prints `json` if `--json` was given, and otherwise `text`, followed by a newline. The caller
    /// must already have escaped the untrusted parts of `text`.
    pub(crate) fn result(&self, text: &str, json: &Value) -> Result<(), Failure> {
        let line = if self.json { json_line(json) } else { text.to_owned() };
        print(format!("{line}\n").as_bytes())
    }

    /// Prints `failure` to standard error.
    pub(crate) fn failure(&self, failure: &Failure) {
        let message = failure.to_string();
        let lines = std::iter::once(message.as_str()).chain(failure.sql().into_iter().flat_map(str::lines));
        let line = if self.json {
            json_line(&json!({ "error": failure.kind(), "message": lines.collect::<Vec<_>>().join("\n") }))
        } else {
            format!("zklock: {}", lines.map(escape).collect::<Vec<_>>().join("\n"))
        };
        print_error(&line);
    }
}

/// Writes `bytes` to standard output.
///
/// If the reader has closed the pipe, as `head` does, the process exits silently with the code that
/// a shell reports for SIGPIPE.
pub(crate) fn print(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => process::exit(141),
        result => result.map_err(Failure::io("write to standard output")),
    }
}

/// Writes a line to standard error. Unlike `eprintln!`, this does not panic if the write fails.
pub(crate) fn print_error(line: &str) {
    let _ = io::stderr().write_all(format!("{line}\n").as_bytes());
}

/// Asks the operator `question`, and fails unless the answer is yes. A command that calls this
/// function must have a `--yes` option that skips the call.
pub(crate) fn confirm(question: &str) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::usage("this command asks for confirmation; run it in a terminal, or add --yes"));
    }
    write!(io::stderr(), "{question} [y/N] ").map_err(Failure::io("ask for confirmation"))?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(Failure::io("read the answer"))?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new("declined", "nothing was changed")),
    }
}

/// Replaces each control character in `text` with a Rust escape, such as `\n` or `\u{1b}`.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_control(character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Formats `value` on one line. `serde_json` escapes only the characters below U+0020, so this
/// function escapes the other control characters. In compact JSON, they occur only inside strings.
fn json_line(value: &Value) -> String {
    let mut line = String::new();
    for character in value.to_string().chars() {
        if is_control(character) {
            let _ = write!(line, "\\u{:04x}", u32::from(character));
        } else {
            line.push(character);
        }
    }
    line
}

/// Returns `true` for control characters, and for the characters that break a line or change the
/// direction of the text.
fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
