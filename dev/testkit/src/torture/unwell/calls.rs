//! Makes one call, and writes its outcome to the journal.
//!
//! `forms` has a locked function for each form of call, and they share the bodies in `call`.

mod call;
mod failure;
mod forms;

use self::call::Call;
use super::journal::Outcome;
use super::plan::{Form, Plan};
use super::service::Service;
use super::sql::Pool;

pub(super) async fn run(service: &Service, plan: Plan) -> Outcome {
    let plan = if service.has_takeover { plan } else { plan.without_application_transaction() };
    let call = Call::start(service, plan);
    let result = match (&service.pool, plan.form) {
        (Pool::Postgres(pool), Form::InApplication(inner)) => {
            Box::pin(forms::in_application(&call, inner, pool)).await
        }
        (Pool::Postgres(_), _) => Box::pin(forms::postgres::run(&call)).await,
        (Pool::MySql(_), _) => Box::pin(forms::mysql::run(&call)).await,
    };

    let outcome = result.map_or_else(|failure| failure.outcome(), Outcome::Ok);
    call.set_outcome(outcome.clone());
    outcome
}
