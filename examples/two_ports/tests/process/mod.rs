//! Helpers that run the demo as a child process and send it HTTP requests.
// Each test file uses only some of these helpers.
#![allow(dead_code)]

use std::{path::Path, process::Stdio, time::Duration};

use axum::{body::Body, http::Request};
use futures_util::StreamExt;
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    time::{Instant, timeout, timeout_at},
};
use zklock_testkit::{Folder, Signal, send_signal};

/// The time limit for each step, chosen to be generous even on a slow machine.
pub(crate) const SOON: Duration = Duration::from_mins(1);

pub(crate) struct Demo {
    child: Child,
    pub(crate) ports: Vec<u16>,
    /// The directory of the demo's database, unless the demo shares its database with other
    /// processes.
    _folder: Option<Folder>,
}

pub(crate) fn demo<'a>(args: impl IntoIterator<Item = &'a str>) -> Command {
    program(Path::new(env!("CARGO_BIN_EXE_two_ports")), args)
}

pub(crate) fn program<'a>(program: &Path, args: impl IntoIterator<Item = &'a str>) -> Command {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null()).stderr(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    command
}

/// Runs `command` until it exits, and returns its exit code, standard output and standard error.
pub(crate) async fn run_to_exit(mut command: Command) -> (Option<i32>, String, String) {
    let output = command.stderr(Stdio::piped()).output();
    let output = timeout(2 * SOON, output).await.expect("it ends").expect("it starts");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

impl Demo {
    /// Starts the demo with a database of its own, and waits until it listens on `ports` ports.
    pub(crate) async fn alone<'a>(ports: usize, args: impl IntoIterator<Item = &'a str>) -> Self {
        let folder = Folder::create("two_ports").expect("a folder");
        let database = format!("sqlite:{}", folder.path().join("orders.db").display());
        let mut command = demo(args);
        command.args(["--database", &database]);
        Self { _folder: Some(folder), ..Self::run(ports, command).await }
    }

    /// Starts the demo with exactly `args`, and waits until it listens on `ports` ports.
    pub(crate) async fn start<'a>(ports: usize, args: impl IntoIterator<Item = &'a str>) -> Self {
        Self::run(ports, demo(args)).await
    }

    pub(crate) async fn run(ports: usize, mut command: Command) -> Self {
        let mut child = command.spawn().expect("it starts");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let mut demo = Self { child, ports: Vec::new(), _folder: None };
        while demo.ports.len() < ports {
            let line = timeout(SOON, lines.next_line()).await.expect("it tells its ports").expect("text");
            let line = line.expect("it has not ended");
            demo.ports.push(line.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port"));
        }
        demo
    }

    pub(crate) fn signal(&self, signal: Signal) {
        send_signal(self.child.id().expect("it runs"), signal).expect("it is ours");
    }

    /// Sends `signal` to the demo, waits for it to exit, and returns the exit code.
    pub(crate) async fn end(&mut self, signal: Signal) -> Option<i32> {
        self.signal(signal);
        timeout(SOON, self.child.wait()).await.expect("it ends").expect("it is ours").code()
    }
}

/// Waits until a call on `port` has reached `step`. The event stream replays recent events, so the
/// step may already have happened. Returns the stream's text so far.
pub(crate) async fn until(port: u16, step: &str) -> String {
    let wanted = format!(r#""step":"{step}""#);
    let response = Client::builder(TokioExecutor::new()).build_http::<Body>();
    let response = response.get(format!("http://127.0.0.1:{port}/events").parse().expect("a URL"));
    let mut events = Body::new(response.await.expect("it answers").into_body()).into_data_stream();
    let (mut text, deadline) = (String::new(), Instant::now() + SOON);
    while !text.contains(&wanted) {
        let piece = timeout_at(deadline, events.next())
            .await
            .unwrap_or_else(|_| panic!("{step} does not come: {text}"));
        text += &String::from_utf8_lossy(&piece.expect("it goes on").expect("it goes on"));
    }
    text
}

pub(crate) async fn get(port: u16, path: &str) -> (u16, String) {
    send("GET", port, path).await.expect("it answers")
}

pub(crate) async fn post(port: u16, path: &str) -> (u16, String) {
    send("POST", port, path).await.expect("it answers")
}

/// Sends a request and returns the status and the body, or `None` if the connection fails. All
/// requests have the same idempotency key, which only `pay-once` reads.
pub(crate) async fn send(method: &str, port: u16, path: &str) -> Option<(u16, String)> {
    let url = format!("http://127.0.0.1:{port}{path}");
    let request = Request::builder().method(method).uri(url).header("Idempotency-Key", "a");
    let request = request.body(Body::empty()).expect("a request");
    let client = Client::builder(TokioExecutor::new()).build_http();
    let response = timeout(SOON, client.request(request)).await.expect("it answers in time").ok()?;
    let status = response.status().as_u16();
    let body = axum::body::to_bytes(Body::new(response.into_body()), 1 << 20).await.ok()?;
    Some((status, String::from_utf8_lossy(&body).into_owned()))
}

/// Returns a port that was free a moment ago.
pub(crate) fn free_port() -> u16 {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.local_addr().expect("it has an address").port()
}
