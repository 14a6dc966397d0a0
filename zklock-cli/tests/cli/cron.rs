//! The recipe in `examples/recipes/cron`, from the crontab to the alert.

use std::{
    fs,
    os::unix::fs::symlink,
    time::{Duration, UNIX_EPOCH},
};

use serde_json::json;
use tokio::process::Command;

use crate::support::{BINARY, Site, Store, finish};

const SCRIPT: &str = include_str!("../../../examples/recipes/cron/zklock-job");
const CRONTAB: &str = include_str!("../../../examples/recipes/cron/crontab");
const LIMITS: &str = include_str!("../../../examples/recipes/cron/limits.yml");

/// A host on which the recipe is installed. One folder stands for all folders of the recipe.
struct Host(Site);

impl Host {
    async fn new() -> Self {
        let host = Self(Site::new(Store::Sqlite).await);
        fs::write(host.0.file("shop.db"), "").unwrap();
        symlink(BINARY, host.0.file("zklock")).unwrap();
        host.install("zklock-job", SCRIPT).await;
        host
    }

    async fn install(&self, name: &str, script: &str) {
        fs::write(self.0.file("source"), script).unwrap();
        let mut install = self.0.command("install");
        install.args(["source", name]);
        finish(install).await.expect_code(0);
    }

    /// Returns the crontab's first command, in the environment that cron provides. The job runs `script`.
    async fn command(&self, options: &str, script: &str) -> Command {
        self.install("report", &format!("#!/bin/sh\n{script}\n")).await;

        let home = self.0.file("").display().to_string();
        let mut crontab = CRONTAB.replace("redis://10.0.0.7", &self.0.url);
        for folder in ["/usr/local/bin", "/var/lib/prometheus/node-exporter", "/opt/shop"] {
            crontab = crontab.replace(folder, &home);
        }
        let line = crontab.lines().find_map(|line| line.strip_prefix("*/5 * * * * ")).unwrap();
        assert!(!line.contains('%'), "cron would cut the command");

        let mut command = self.0.command("/bin/sh");
        command.arg("-c").arg(line.replace("--once-per 5m --timeout 4m", options)).env_clear();
        command.envs([
            ("HOME", &*home),
            ("LOGNAME", "shop"),
            ("PATH", "/usr/bin:/bin"),
            ("SHELL", "/bin/sh"),
        ]);
        command.envs(crontab.lines().filter_map(|line| line.split_once('=')));
        command
    }

    /// Returns the series and the value that the node exporter would publish.
    fn sample(&self) -> Option<(String, u64)> {
        let text = fs::read_to_string(self.0.file("zklock~jobs~report.prom")).ok()?;
        let (series, value) = text.lines().last().unwrap().split_once(' ').unwrap();
        Some((series.replace('{', r#"{job="node","#), value.parse().unwrap()))
    }

    /// Checks which alert fires if the job's file stays as it is for `minutes`.
    async fn expect_alert(&self, minutes: u32, alert: Option<&str>) {
        // promtool's clock starts in 1970, so the time of a success moves to the test's first minutes.
        let origin = (UNIX_EPOCH.elapsed().unwrap().saturating_sub(Duration::from_mins(5))).as_secs();
        let series = self.sample().map(|(series, time)| {
            json!({ "series": series, "values": format!("{}x60", time.saturating_sub(origin)) })
        });
        let expected =
            alert.map(|name| json!({ "labels": format!(r#"{{alertname="{name}"}}"#), "value": 1 }));

        let test = json!({
            "rule_files": ["alerts.yml", "limits.yml"],
            "tests": [{
                "interval": "1m",
                "input_series": series.as_slice(),
                "promql_expr_test": [{
                    "expr": r#"count by (alertname) (ALERTS{alertstate="firing", template="/jobs/report"})"#,
                    "eval_time": format!("{minutes}m"),
                    "exp_samples": expected.as_slice(),
                }],
            }],
        });
        fs::write(self.0.file("alerts.yml"), include_str!("../../../docs/operating/alerts.yml")).unwrap();
        fs::write(self.0.file("limits.yml"), LIMITS).unwrap();
        fs::write(self.0.file("test.yml"), test.to_string()).unwrap();

        let mut promtool = self.0.command("promtool");
        promtool.args(["test", "rules", "test.yml"]);
        finish(promtool).await.expect_code(0);
    }
}

const YEARLY: &str = "--once-per 366d --timeout 1h";

#[tokio::test]
async fn a_job_is_silent_while_it_succeeds_and_raises_an_alert_after_it_is_killed() {
    let host = Host::new().await;
    let finished = finish(host.command(YEARLY, "echo ran").await).await.expect_code(0);
    assert_eq!([finished.stdout, finished.stderr], ["ran\n", ""]);
    host.expect_alert(15, None).await;

    let success = host.sample();
    finish(host.0.zklock("jobs --reset /jobs/report --yes")).await.expect_code(0);
    finish(host.command(YEARLY, "kill -KILL $PPID; sleep 600").await).await.expect_code(137);
    finish(host.command(YEARLY, "true").await).await.expect_code(122);

    assert_eq!(host.sample(), success);
    host.expect_alert(30, Some("ZklockJobIsNotSucceeding")).await;
}

#[tokio::test]
async fn a_job_that_hangs_in_every_run_raises_an_alert() {
    let host = Host::new().await;
    for _ in 0..2 {
        let finished = finish(host.command("--once-per 1s --timeout 1500ms", "sleep 600").await).await;
        assert_ne!(finished.code, Some(0));
    }

    assert_eq!(host.sample().unwrap().1, 0);
    host.expect_alert(35, Some("ZklockJobHasNeverSucceeded")).await;
}

#[tokio::test]
async fn a_job_that_never_starts_raises_an_alert() {
    Host::new().await.expect_alert(35, Some("ZklockJobHasNeverSucceeded")).await;
}
