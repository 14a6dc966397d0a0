//! The scripted run of the demo, which `--drive` starts.
//!
//! [`Drive`] is an HTTP client of both ports. It sends requests, prints the timeline that the ports
//! stream, and counts failed checks. It works alike whether one process serves both ports or two do.
//! `scenarios` has the script.

mod scenarios;

use std::{
    fmt::Display,
    io::{self, Write},
    process::ExitCode,
    time::Duration,
};

use axum::{body::Body, http::Request};
use futures_util::StreamExt;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use serde_json::Value;
use tokio::{
    sync::mpsc,
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep, timeout},
};

use crate::timeline::{Event, Step, now};

pub(crate) struct Drive {
    base: String,
    ports: [u16; 2],
    client: Client<HttpConnector, Body>,
    events: mpsc::UnboundedReceiver<Event>,
    /// The tasks that read the event streams of the ports. Dropping the set stops them.
    _readers: JoinSet<()>,
    /// The events of the current scenario, in the order of their times.
    seen: Vec<Event>,
    /// The port of each response in the current scenario.
    answered: Vec<u16>,
    /// The time of the first event. Printed times are relative to it.
    origin: Option<f64>,
    /// The number of checks that have failed.
    failures: usize,
}

/// The status code and the JSON body of an HTTP response.
type Answer = (u16, Value);
type Reply = JoinHandle<Result<Answer, String>>;

/// The time limit for each step, chosen to be generous even on a slow machine.
const STEP_TIMEOUT: Duration = Duration::from_mins(1);

impl Drive {
    /// Subscribes to the events of both ports, and prints the heading of the timeline.
    pub(crate) async fn connect(host: &str, ports: [u16; 2]) -> Result<Self, String> {
        let (base, client) = (format!("http://{host}"), Client::builder(TokioExecutor::new()).build_http());
        let (sender, events) = mpsc::unbounded_channel();
        let mut readers = JoinSet::new();
        for port in ports {
            let stream = request(&client, "GET", &format!("{base}:{port}/events")).await?.1;
            readers.spawn(read_events(stream, sender.clone()));
        }
        say(format_args!("{:>9}   {:<36}{}", "", ports[0], ports[1]));
        Ok(Self {
            base,
            ports,
            client,
            events,
            _readers: readers,
            seen: Vec::new(),
            answered: Vec::new(),
            origin: None,
            failures: 0,
        })
    }

    /// Prints the result of all checks, and returns it as an exit code.
    pub(crate) fn finish(self) -> ExitCode {
        if self.failures == 0 {
            say("\nAll checks passed.");
            ExitCode::SUCCESS
        } else {
            say(format_args!("\nFailed checks: {}.", self.failures));
            ExitCode::FAILURE
        }
    }

    fn scenario(&mut self, title: impl Display) {
        self.seen.clear();
        self.answered.clear();
        say(format_args!("\n{title}"));
    }

    fn check(&mut self, fact: impl Display, holds: bool) {
        self.failures += usize::from(!holds);
        say(format_args!("{:>9}   {fact}", if holds { "ok" } else { "FAILED" }));
    }

    async fn check_paid(&mut self, order: i64, expected: i64) -> Result<(), String> {
        let [left, right] = self.ports;
        let (one, other) = (self.paid(left, order).await?, self.paid(right, order).await?);
        let fact = format!("order {order} shows {one} paid (expected {expected})");
        self.check(fact, [one, other] == [expected; 2]);
        Ok(())
    }

    /// Returns `true` if the current scenario contains all of `steps` in the given order.
    fn in_order(&self, steps: &[(u16, Step)]) -> bool {
        let mut events = self.seen.iter();
        steps.iter().all(|&step| events.any(|event| (event.port, event.step) == step))
    }

    /// Returns `true` if port `next` got the lock only after the body on port `first`, which takes
    /// `millis`, had finished.
    ///
    /// This compares times instead of using the `Ended` event. A transaction lock is released by
    /// the COMMIT in the database, so the next holder may report its grant just before the first
    /// call reports its end.
    fn follows(&self, first: u16, millis: u16, next: u16) -> bool {
        let at = |step| self.seen.iter().find(|event| (event.port, event.step) == step).map(|event| event.at);
        let (Some(asked), Some(granted)) = (at((first, Step::Waits)), at((next, Step::Holds))) else {
            return false;
        };
        self.in_order(&[(first, Step::Holds), (next, Step::Holds)]) && granted - asked >= f64::from(millis)
    }

    /// Waits until `calls` calls on `port` have reached `step` in the current scenario.
    async fn until(&mut self, calls: usize, port: u16, step: Step) -> Result<(), String> {
        while self.seen.iter().filter(|event| (event.port, event.step) == (port, step)).count() < calls {
            let Ok(Some(event)) = timeout(STEP_TIMEOUT, self.events.recv()).await else {
                return Err(format!("{port} did not reach {step:?} within {STEP_TIMEOUT:?}"));
            };
            self.show(event);
        }
        Ok(())
    }

    /// Waits until the lock store lists `waiters` waiters for order 42, of which `last` is the newest.
    /// On a slow machine the queue may never get that long, so the end of `last` also ends the wait.
    async fn until_queued(&self, waiters: usize, last: &Reply) -> Result<(), String> {
        poll("a call did not join the queue", async || {
            let queue = self.get(self.ports[0], "/orders/42/queue").await?;
            Ok(queue["waiters"].as_array().is_some_and(|queued| queued.len() >= waiters)
                || last.is_finished())
        })
        .await
    }

    /// Waits for an HTTP response, and prints the timeline events that arrive in the meantime.
    async fn answer(&mut self, port: u16, mut reply: Reply) -> Result<Answer, String> {
        let deadline = sleep(STEP_TIMEOUT);
        tokio::pin!(deadline);
        let answer = loop {
            tokio::select! {
                biased;
                Some(event) = self.events.recv() => self.show(event),
                answer = &mut reply => break answer.map_err(|error| error.to_string())??,
                () = &mut deadline => return Err(format!("{port} did not answer within {STEP_TIMEOUT:?}")),
            }
        };
        // The response may arrive before the call's `Ended` event does.
        self.answered.push(port);
        let calls = self.answered.iter().filter(|answered| **answered == port).count();
        self.until(calls, port, Step::Ended).await?;
        let (status, body) = &answer;
        let what = match (body["paid"].as_i64(), body["error"].as_str()) {
            (Some(paid), _) => format!("{status}: {paid} paid"),
            (None, error) => format!("{status}: {}", error.unwrap_or_default()),
        };
        self.line(now(), port, &format!("<- {what}"));
        Ok(answer)
    }

    fn show(&mut self, event: Event) {
        // Each process numbers its own calls, so the port is part of a call's identity.
        let since = |step| {
            let is_wanted =
                |seen: &&Event| (seen.port, seen.call, seen.step) == (event.port, event.call, step);
            self.seen.iter().rfind(is_wanted).map(|earlier| (event.at - earlier.at) / 1e3)
        };
        let (waited, held) = (since(Step::Waits).unwrap_or_default(), since(Step::Holds));
        let what = match event.step {
            Step::Waits => format!("{} wants {}", event.function, event.path),
            Step::Holds if waited < 0.005 => "holds the lock".to_owned(),
            Step::Holds => format!("holds the lock, waited {waited:.2} s"),
            Step::Requeued => "released the lock unused: the database is busy".to_owned(),
            Step::Stopping => format!("timed out after {:.2} s", held.unwrap_or_default()),
            Step::Forced => format!("the reaper releases the lock after {:.2} s", held.unwrap_or_default()),
            Step::Ended if held.is_none() || since(Step::Forced).is_some() => event.detail.clone(),
            Step::Ended if event.detail == "released" => "releases the lock".to_owned(),
            Step::Ended => format!("{}, releases the lock", event.detail),
        };
        self.line(event.at, event.port, &what);
        // The two streams are independent, so an event may arrive after a later one of the other port.
        let position = self.seen.partition_point(|seen| seen.at <= event.at);
        self.seen.insert(position, event);
    }

    fn line(&mut self, at: f64, port: u16, what: &str) {
        let origin = *self.origin.get_or_insert(at);
        let indent = if port == self.ports[0] { 0 } else { 36 };
        say(format_args!("{:>7.3} s   {:indent$}{what}", (at - origin) / 1e3, ""));
    }

    async fn paid(&self, port: u16, order: i64) -> Result<i64, String> {
        let body = self.get(port, &format!("/orders/{order}")).await?;
        body["paid"].as_i64().ok_or_else(|| format!("{port} does not know order {order}: {body}"))
    }

    async fn get(&self, port: u16, path: &str) -> Result<Value, String> {
        let reply = timeout(STEP_TIMEOUT, self.send("GET", port, path)).await;
        let reply = reply.map_err(|_| format!("{port} did not answer within {STEP_TIMEOUT:?}"))?;
        Ok(reply.map_err(|error| error.to_string())??.1)
    }

    fn post(&self, port: u16, path: &str) -> Reply {
        self.send("POST", port, path)
    }

    fn send(&self, method: &'static str, port: u16, path: &str) -> Reply {
        let (client, url) = (self.client.clone(), format!("{}:{port}{path}", self.base));
        tokio::spawn(async move {
            let (status, body) = request(&client, method, &url).await?;
            let body =
                axum::body::to_bytes(body, 1 << 20).await.map_err(|error| format!("{url}: {error}"))?;
            Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
        })
    }
}

/// Sends a request without a body, and returns the status and the unread body of the response.
async fn request(
    client: &Client<HttpConnector, Body>,
    method: &str,
    url: &str,
) -> Result<(u16, Body), String> {
    let request = Request::builder().method(method).uri(url).body(Body::empty());
    let request = request.map_err(|error| format!("{url}: {error}"))?;
    let response = client.request(request).await.map_err(|error| format!("{url}: {error}"))?;
    Ok((response.status().as_u16(), Body::new(response.into_body())))
}

/// Forwards the timeline events in a stream of server-sent events, until the stream ends.
async fn read_events(stream: Body, events: mpsc::UnboundedSender<Event>) {
    let (mut chunks, mut unread) = (stream.into_data_stream(), Vec::new());
    while let Some(Ok(chunk)) = chunks.next().await {
        unread.extend_from_slice(&chunk);
        while let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = unread.drain(..=end).collect();
            // The stream's first message describes the server, and does not parse as an `Event`.
            if let Some(Ok(event)) = line.strip_prefix(b"data:").map(serde_json::from_slice) {
                // Sending fails only while the `Drive` is being dropped.
                let _ = events.send(event);
            }
        }
    }
}

/// Repeats `condition` until it returns `true`. After [`STEP_TIMEOUT`], the error reports `failure`.
async fn poll(failure: &str, mut condition: impl AsyncFnMut() -> Result<bool, String>) -> Result<(), String> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    while !condition().await? {
        if Instant::now() > deadline {
            return Err(format!("{failure} within {STEP_TIMEOUT:?}"));
        }
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// Prints a line. Unlike `println!`, this does not panic if a reader such as `head` has closed the
/// pipe.
pub(crate) fn say(line: impl Display) {
    let _ = writeln!(io::stdout(), "{line}");
}
