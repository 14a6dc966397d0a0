//! The scripted run of the demo, which `--drive` starts.

use std::{
    fmt::Display,
    io::{self, Write},
    process::ExitCode,
    time::Duration,
};

use axum::{body::Body, http::Request};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use serde_json::Value;
use tokio::{sync::broadcast, task::JoinHandle, time::timeout};

use crate::timeline::{Event, Step, Timeline, now};

/// Runs a series of scenarios against both ports over HTTP, prints their timeline and checks the
/// results.
pub(crate) async fn drive(host: &str, ports: [u16; 2], timeline: &Timeline) -> Result<ExitCode, String> {
    let (_, events) = timeline.watch();
    let mut drive = Drive {
        base: format!("http://{host}"),
        ports,
        client: Client::builder(TokioExecutor::new()).build_http(),
        events,
        seen: Vec::new(),
        origin: None,
        failures: 0,
    };
    drive.run_scenarios().await?;
    if drive.failures == 0 {
        say(format_args!("\nAll checks passed."));
        Ok(ExitCode::SUCCESS)
    } else {
        say(format_args!("\nFailed checks: {}.", drive.failures));
        Ok(ExitCode::FAILURE)
    }
}

struct Drive {
    base: String,
    ports: [u16; 2],
    client: Client<HttpConnector, Body>,
    events: broadcast::Receiver<Event>,
    /// The events received since the current scenario started.
    seen: Vec<Event>,
    /// The time of the first event. Printed times are relative to it.
    origin: Option<f64>,
    /// The number of checks that have failed.
    failures: usize,
}

/// The status code and the JSON body of an HTTP response.
type Answer = (u16, Value);
type Reply = JoinHandle<Result<Answer, String>>;

/// The time limit for each step, chosen to be generous even on a slow machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

impl Drive {
    async fn run_scenarios(&mut self) -> Result<(), String> {
        let [left, right] = self.ports;
        say(format_args!("{:>9}   {left:<36}{right}", ""));

        self.scenario(format_args!(
            "{right} pays. {left} wants to pay the same order, and waits for the commit"
        ));
        let before = self.paid(left, 42).await?;
        let first = self.post(right, "/orders/42/pay?ms=800");
        self.until(right, Step::Holds).await?;
        let second = self.post(left, "/orders/42/pay?ms=200");
        let (first, second) = (self.answer(right, first).await?, self.answer(left, second).await?);
        self.check("both have paid", [first.0, second.0] == [200, 200]);
        self.check(
            format_args!("{left} had the lock only after {right} had committed"),
            self.in_order(&[(right, Step::Holds), (left, Step::Waits), (right, Step::Ended)])
                && self.follows(right, 800, left),
        );
        self.check_paid(42, before + 200).await?;

        self.scenario(format_args!(
            "{right} hangs: it is cancelled at its 2 s timeout, and {left} gets the lock"
        ));
        let first = self.post(right, "/orders/42/hangs");
        self.until(right, Step::Holds).await?;
        let second = self.post(left, "/orders/42/pay?ms=200");
        let (first, second) = (self.answer(right, first).await?, self.answer(left, second).await?);
        self.check("the one that hung got 504, the other has paid", [first.0, second.0] == [504, 200]);
        self.check(
            format_args!("{left} had the lock only after {right} was rolled back"),
            self.follows(right, 2000, left),
        );
        self.check_paid(42, before + 300).await?;

        self.scenario(format_args!("{left} pays half, then its card is declined"));
        let reply = self.post(left, "/orders/42/declined?ms=200");
        let reply = self.answer(left, reply).await?;
        self.check("it got 402", reply.0 == 402);
        self.check_paid(42, before + 300).await?;

        self.scenario(format_args!(
            "The same without a transaction: the lock is released, but half the payment stays"
        ));
        let reply = self.post(left, "/orders/42/declined-bare?ms=200");
        let reply = self.answer(left, reply).await?;
        self.check("it got 402", reply.0 == 402);
        self.check_paid(42, before + 350).await?;

        self.scenario(format_args!(
            "{left} blocks its thread and cannot be cancelled: its lock is released by force"
        ));
        let first = self.post(left, "/orders/42/blocks");
        self.until(left, Step::Holds).await?;
        let second = self.post(right, "/orders/42/pay?ms=200");
        let (first, second) = (self.answer(left, first).await?, self.answer(right, second).await?);
        self.check("the one that blocked got 504, the other has paid", [first.0, second.0] == [504, 200]);
        self.check(
            format_args!("{right} had the lock after it was taken from {left}, and before {left} woke up"),
            self.in_order(&[(left, Step::Forced), (right, Step::Holds), (left, Step::Ended)]),
        );
        self.check_paid(42, before + 450).await?;

        self.scenario(format_args!("{left} pays; {right} does not want to wait"));
        let first = self.post(left, "/orders/42/pay?ms=500");
        self.until(left, Step::Holds).await?;
        let second = self.post(right, "/orders/42/pay-or-leave");
        let (second, first) = (self.answer(right, second).await?, self.answer(left, first).await?);
        self.check(
            "the second call got 423 immediately, and the first has paid",
            [second.0, first.0] == [423, 200],
        );
        self.check_paid(42, before + 550).await?;

        self.scenario(format_args!("Unfair: both pay order 7, in any order"));
        let before = self.paid(left, 7).await?;
        let first = self.post(left, "/orders/7/pay-unfair?ms=300");
        let second = self.post(right, "/orders/7/pay-unfair?ms=300");
        let (first, second) = (self.answer(left, first).await?, self.answer(right, second).await?);
        self.check("both have paid", [first.0, second.0] == [200, 200]);
        self.check(
            "the two calls did not overlap",
            self.follows(left, 300, right) || self.follows(right, 300, left),
        );
        self.check_paid(7, before + 200).await
    }

    fn scenario(&mut self, title: impl Display) {
        self.seen.clear();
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

    /// Waits until a call on `port` has reached `step` in the current scenario.
    async fn until(&mut self, port: u16, step: Step) -> Result<(), String> {
        while !self.in_order(&[(port, step)]) {
            let event = timeout(STEP_TIMEOUT, self.events.recv()).await;
            let event =
                event.map_err(|_| format!("{port} did not reach {step:?} within {STEP_TIMEOUT:?}"))?;
            self.show(event);
        }
        Ok(())
    }

    /// Waits for an HTTP response, and prints the timeline events that arrive in the meantime.
    async fn answer(&mut self, port: u16, mut reply: Reply) -> Result<Answer, String> {
        let deadline = tokio::time::sleep(STEP_TIMEOUT);
        tokio::pin!(deadline);
        let answer = loop {
            tokio::select! {
                biased;
                event = self.events.recv() => self.show(event),
                answer = &mut reply => break answer.map_err(|error| error.to_string())??,
                () = &mut deadline => return Err(format!("{port} did not answer within {STEP_TIMEOUT:?}")),
            }
        };
        // The response may arrive before the call's `Ended` event does.
        self.until(port, Step::Ended).await?;
        let (status, body) = &answer;
        let what = match (body["paid"].as_i64(), body["error"].as_str()) {
            (Some(paid), _) => format!("{status}: {paid} paid"),
            (None, error) => format!("{status}: {}", error.unwrap_or_default()),
        };
        self.line(now(), port, &format!("<- {what}"));
        Ok(answer)
    }

    fn show(&mut self, event: Result<Event, broadcast::error::RecvError>) {
        // The channel has room for all events of the run, so the receiver never lags.
        let Ok(event) = event else { return };
        let since = |step| {
            let earlier = self.seen.iter().find(|seen| seen.call == event.call && seen.step == step);
            earlier.map_or(0.0, |earlier| (event.at - earlier.at) / 1e3)
        };
        let what = match event.step {
            Step::Waits => format!("{} wants {}", event.function, event.path),
            Step::Holds => match since(Step::Waits) {
                ..0.005 => "holds the lock".to_owned(),
                waited => format!("holds the lock, waited {waited:.2} s"),
            },
            Step::Stopping => format!("timed out after {:.2} s", since(Step::Holds)),
            Step::Forced => format!("does not yield: forced after {:.2} s", since(Step::Holds)),
            Step::Ended => event.detail.clone(),
        };
        self.line(event.at, event.port, &what);
        self.seen.push(event);
    }

    fn line(&mut self, at: f64, port: u16, what: &str) {
        let origin = *self.origin.get_or_insert(at);
        let indent = if port == self.ports[0] { 0 } else { 36 };
        say(format_args!("{:>7.3} s   {:indent$}{what}", (at - origin) / 1e3, ""));
    }

    async fn paid(&self, port: u16, order: i64) -> Result<i64, String> {
        let (_, body) = self
            .send("GET", port, &format!("/orders/{order}"))
            .await
            .map_err(|error| error.to_string())??;
        body["paid"].as_i64().ok_or_else(|| format!("{port} does not know order {order}: {body}"))
    }

    fn post(&self, port: u16, path: &str) -> Reply {
        self.send("POST", port, path)
    }

    fn send(&self, method: &str, port: u16, path: &str) -> Reply {
        let url = format!("{}:{port}{path}", self.base);
        let request = Request::builder().method(method).uri(&url).body(Body::empty());
        let client = self.client.clone();
        tokio::spawn(async move {
            let describe = |error: &dyn Display| format!("{url}: {error}");
            let response = client
                .request(request.map_err(|error| describe(&error))?)
                .await
                .map_err(|error| describe(&error))?;
            let status = response.status().as_u16();
            let body = axum::body::to_bytes(Body::new(response.into_body()), 1 << 20).await;
            let body = serde_json::from_slice(&body.map_err(|error| describe(&error))?).unwrap_or_default();
            Ok((status, body))
        })
    }
}

/// Prints a line. Unlike `println!`, this does not panic if a reader such as `head` has closed the
/// pipe.
pub(crate) fn say(line: impl Display) {
    let _ = writeln!(io::stdout(), "{line}");
}
