//! The script of `--drive`. Each scenario makes calls on both ports, and checks what happened.

use super::Drive;
use crate::timeline::Step;

impl Drive {
    /// Plays the scenarios that leave both servers running.
    pub(crate) async fn run_scenarios(&mut self) -> Result<(), String> {
        self.fair_order().await?;
        self.unfair_lock().await?;
        self.timeout().await?;
        self.declined_card().await?;
        self.blocked_thread().await?;
        self.busy_lock().await
    }

    async fn fair_order(&mut self) -> Result<(), String> {
        let [left, right] = self.ports;
        self.scenario(format_args!("Fair: {right} pays, and four calls wait for the same order"));
        let before = self.paid(left, 42).await?;
        let mut calls = vec![(right, self.post(right, "/orders/42/pay?ms=1500"))];
        self.until(1, right, Step::Holds).await?;
        // The ports alternate, because even an unfair lock keeps the order within one process.
        for port in [left, right, left, right] {
            let reply = self.post(port, "/orders/42/pay?ms=100");
            self.until_queued(calls.len(), &reply).await?;
            calls.push((port, reply));
        }
        let mut totals = Vec::new();
        for (port, reply) in calls {
            totals.push(self.answer(port, reply).await?.1["paid"].as_i64());
        }
        self.check(
            "the receipts show that the calls paid in the order of their arrival",
            totals == [100, 200, 300, 400, 500].map(|paid| Some(before + paid)),
        );
        self.check(
            format_args!("{left} had the lock only after {right} had committed"),
            self.in_order(&[(right, Step::Holds), (left, Step::Waits), (right, Step::Ended)])
                && self.follows(right, 1500, left),
        );
        self.check_paid(42, before + 500).await
    }

    async fn unfair_lock(&mut self) -> Result<(), String> {
        let [left, right] = self.ports;
        self.scenario("Unfair: both pay order 7, in any order");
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

    async fn timeout(&mut self) -> Result<(), String> {
        let [left, right] = self.ports;
        self.scenario(format_args!(
            "{right} hangs: it is rolled back at its 2 s timeout, and {left} gets the lock"
        ));
        let before = self.paid(left, 42).await?;
        let first = self.post(right, "/orders/42/hangs");
        self.until(1, right, Step::Holds).await?;
        let second = self.post(left, "/orders/42/pay?ms=200");
        let (first, second) = (self.answer(right, first).await?, self.answer(left, second).await?);
        self.check("the one that hung got 504, the other has paid", [first.0, second.0] == [504, 200]);
        self.check(
            format_args!("{left} had the lock only after {right} was rolled back"),
            self.follows(right, 2000, left),
        );
        self.check_paid(42, before + 100).await
    }

    async fn declined_card(&mut self) -> Result<(), String> {
        let [left, _] = self.ports;
        let without_transaction =
            "The same without a transaction: the lock is released, but half the payment stays";
        for (title, route, kept) in [
            (&*format!("{left} pays half, then its card is declined"), "declined", 0),
            (without_transaction, "declined-bare", 50),
        ] {
            self.scenario(title);
            let before = self.paid(left, 42).await?;
            let reply = self.post(left, &format!("/orders/42/{route}?ms=200"));
            let reply = self.answer(left, reply).await?;
            self.check("it got 402", reply.0 == 402);
            self.check_paid(42, before + kept).await?;
        }
        Ok(())
    }

    async fn blocked_thread(&mut self) -> Result<(), String> {
        let [left, right] = self.ports;
        self.scenario(format_args!(
            "{left} blocks its thread and cannot be cancelled: the reaper releases its lock"
        ));
        let before = self.paid(left, 42).await?;
        let first = self.post(left, "/orders/42/blocks?ms=6000");
        self.until(1, left, Step::Holds).await?;
        let second = self.post(right, "/orders/42/pay?ms=200");
        let (second, first) = (self.answer(right, second).await?, self.answer(left, first).await?);
        self.check("the one that blocked got 504, the other has paid", [first.0, second.0] == [504, 200]);
        self.check(
            format_args!("{right} had the lock after it was taken from {left}, and before {left} woke up"),
            self.in_order(&[(left, Step::Forced), (right, Step::Holds), (left, Step::Ended)]),
        );
        self.check_paid(42, before + 100).await
    }

    async fn busy_lock(&mut self) -> Result<(), String> {
        let [left, right] = self.ports;
        self.scenario(format_args!("{left} pays; {right} does not want to wait"));
        let before = self.paid(left, 42).await?;
        let first = self.post(left, "/orders/42/pay?ms=1500");
        self.until(1, left, Step::Holds).await?;
        let second = self.post(right, "/orders/42/pay-or-leave");
        let (second, first) = (self.answer(right, second).await?, self.answer(left, first).await?);
        self.check(
            "the second call got 423 immediately, and the first has paid",
            [second.0, first.0] == [423, 200],
        );
        self.check_paid(42, before + 100).await
    }

    /// Kills `process`, which serves the second port, in the middle of a payment. `uncommitted` reads
    /// the total of order 42, including the writes of open transactions.
    #[cfg(feature = "launch")]
    pub(crate) async fn killed_process(
        &mut self,
        process: &mut tokio::process::Child,
        mut uncommitted: impl AsyncFnMut() -> Result<i64, String>,
    ) -> Result<(), String> {
        let [left, right] = self.ports;
        self.scenario(format_args!(
            "{right} pays half and is killed: {left} gets the lock when the ZooKeeper session has expired"
        ));
        let before = self.paid(left, 42).await?;
        let first = self.post(right, "/orders/42/pay?ms=60000");
        self.until(1, right, Step::Holds).await?;
        super::poll("the first half was not written", async || Ok(uncommitted().await? == before + 50))
            .await?;
        let second = self.post(left, "/orders/42/pay?ms=200");
        process.kill().await.map_err(|error| format!("cannot kill the process on port {right}: {error}"))?;
        self.line(crate::timeline::now(), right, "killed with SIGKILL");
        let second = self.answer(left, second).await?;
        self.check(
            "the killed call got no response, the other has paid",
            matches!(first.await, Ok(Err(_))) && second.0 == 200,
        );
        let (paid, expected) = (self.paid(left, 42).await?, before + 100);
        self.check(
            format_args!("the half payment is undone: order 42 shows {paid} paid (expected {expected})"),
            paid == expected,
        );
        Ok(())
    }
}
