//! Makes one call, and writes its outcome to the journal.
//!
//! `forms` has a locked function for each form of call, and they share the bodies in `call`.

mod call;
mod failure;
mod forms;

use self::call::Call;
use super::journal::Outcome;
use super::plan::Plan;
use super::service::Service;
use super::sql::Pool;

pub(super) async fn run(service: &Service, plan: Plan) -> Outcome {
    let call = Call::start(service, plan);
    let result = match &service.pool {
        Pool::Postgres(pool) => Box::pin(forms::postgres::run(&call, pool)).await,
        Pool::MySql(pool) => Box::pin(forms::mysql::run(&call, pool)).await,
    };

    let outcome = result.map_or_else(|failure| failure.outcome(), Outcome::Ok);
    call.set_outcome(outcome.clone());
    outcome
}
