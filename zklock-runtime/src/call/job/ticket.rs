//! Connects a schedule to the job that its function calls.
//!
//! A schedule has only an opaque function, whose error type it cannot inspect. It therefore leaves a ticket in a
//! task-local, and the job replies through that ticket. A job that does not start never returns to its function, which
//! would take `Ok` for a success. The schedule drops that call instead.

use std::{cell::RefCell, future::pending};

use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

use super::{Timing, rules::Rules, run::JobRun, start::Starting};
use crate::{call::chain, error::Error, observe::CallInfo};

tokio::task_local! {
    static TICKET: RefCell<Option<Ticket>>;
}

#[derive(Clone)]
pub(super) struct Ticket {
    /// The run that is due. Without one, the job only describes itself.
    due: Option<DueRun>,
    replies: UnboundedSender<Reply>,
}

/// A run for which a schedule calls its job.
#[derive(Clone, Copy)]
pub(super) struct DueRun {
    /// The start of the run's period.
    pub(super) start: i64,
    /// The moment of the job's first scheduling, if the job has never started.
    pub(super) since: Option<i64>,
}

/// The job, and whether its body has started.
pub(super) type Reply = Result<(Job, bool), Error>;

/// What a schedule knows about its job.
pub(super) struct Job {
    /// The id of the job's `Locks`.
    pub(super) locks: u64,
    pub(super) info: CallInfo,
    pub(super) timing: Timing,
    pub(super) rules: Rules,
}

impl Ticket {
    /// Offers a ticket to the job that `call` reaches first.
    pub(super) fn offer<F: Future>(
        due: Option<DueRun>,
        call: F,
    ) -> (impl Future<Output = F::Output>, UnboundedReceiver<Reply>) {
        let (replies, receiver) = mpsc::unbounded_channel();
        (TICKET.scope(RefCell::new(Some(Self { due, replies })), call), receiver)
    }

    /// Returns the ticket if a schedule is calling this job. The jobs that its body calls get none. A ticket that runs
    /// nothing stays on offer, so that the schedule learns of a function that calls several jobs at once.
    pub(super) fn take() -> Option<Self> {
        let take = |offer: &RefCell<Option<Self>>| {
            let mut offer = offer.borrow_mut();
            offer.take_if(|ticket| ticket.due.is_some()).or_else(|| offer.clone())
        };
        TICKET.try_with(take).ok().flatten()
    }

    /// Returns whether `schedule` has made this call to find its job.
    pub(super) fn runs_nothing(&self) -> bool {
        self.due.is_none()
    }

    /// Returns whether this task belongs to a schedule whose function has already called its job.
    pub(super) fn is_taken() -> bool {
        TICKET.try_with(|offer| offer.borrow().is_none()).unwrap_or(false)
    }

    /// Starts `call` for the schedule. This never completes if the body must not run.
    pub(super) async fn redeem(self, call: Result<Starting, Error>) -> Result<JobRun, Error> {
        if chain::current().is_some_and(|frame| frame.is_boundary()) {
            // The schedule could not drop a call that blocks its thread.
            let error = Error::config(
                "`schedule` cannot call a `blocking` job; make the job async, and run its synchronous work with \
                 `tokio::task::spawn_blocking`",
            );
            let _ = self.replies.send(Err(error.clone()));
            return Err(error);
        }

        let mut run = None;
        let reply = async {
            let call = call?;
            let job = call.job();
            if let Some(due) = self.due {
                run = call.scheduled_for(due).start().await?;
            }
            Ok((job, run.is_some()))
        };
        let _ = self.replies.send(reply.await);

        match run {
            Some(run) => Ok(run),
            None => pending().await,
        }
    }
}
