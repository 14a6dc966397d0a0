//! `zklock jobs --reset PATH`

use std::{slice, time::Duration};

use serde_json::json;
use zklock::{__private::reset_job, Error, LockPath, Locks};

use super::list::{self, Job};
use crate::{commands::Context, failure::Failure, output, spelling};

/// How long a reset waits for the job's lock, which calls also take briefly to read the record.
const LOCK_WAIT: Duration = Duration::from_secs(2);

pub(super) async fn execute(typed: &str, is_confirmed: bool, context: &Context) -> Result<(), Failure> {
    let path = LockPath::try_from(typed)?;
    spelling::warn_if_different(typed);
    let admin = context.store.builder()?.admin()?;
    let Some(job) = &list::read_one(&admin, &path).await? else {
        return Err(refusal(
            "no_job",
            &format!("no job has a record at {path}; `zklock jobs` lists their paths"),
        ));
    };

    let shown = output::escape(&job.path);
    if !is_confirmed {
        let table = list::text(slice::from_ref(job));
        output::confirm(&format!(
            "{table}\nThe next call will repeat any work that this run has done, unless the job is transactional \
             and has committed this period. Reset {shown}?"
        ))?;
    }

    let locks =
        context.store.connect(|builder| builder.migrate(false).__watch_holders_of(path.clone())).await?;
    let result = reset(&locks, job, context).await;
    locks.close().await;
    result?;

    // The record does not say whether the job is transactional.
    let text = format!(
        "reset {shown}; its next call runs the job, unless the job is transactional and has committed this period"
    );
    context.output.result(&text, &json!({ "reset": job.json() }))
}

/// Resets the record under the job's lock, so that no run is under way.
async fn reset(locks: &Locks, job: &Job, context: &Context) -> Result<(), Failure> {
    let path = job.path.as_str();
    let lock = locks.mutex(path).function("zklock jobs --reset").timeout(None).wait(LOCK_WAIT);
    let guard = match context.store.retry(async |_| lock.clone().acquire().await).await {
        Err(Error::Busy { .. }) => {
            return Err(refusal(
                "running",
                &format!("job {path} is running, or its lock is taken; `zklock show` names the holder"),
            ));
        }
        result => result?,
    };

    match reset_job(&guard, job.stored).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(refusal(
            "changed",
            &format!("a run of job {path} has just started or ended; check `zklock jobs`"),
        )),
        Err(error @ Error::Unavailable { .. }) => Err(Failure::new(
            error.kind(),
            format!("{error}. The job may have been reset; check `zklock jobs`"),
        )),
        Err(error) => Err(error.into()),
    }
}

fn refusal(kind: &'static str, reason: &str) -> Failure {
    Failure::new(kind, format!("{reason}. Nothing was reset"))
}
