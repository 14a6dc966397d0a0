//! A call that joins the application's PostgreSQL transaction excludes every form of call of the previous release.

use crate::{
    ledger::{Form, Version, count_lost_deposits},
    support::{Outcome, postgres},
};

#[tokio::test]
async fn g04_a_joined_call_and_every_old_form_add_up() -> Outcome {
    let database = postgres().await?;
    let old = Version::Old.start(&database, &database).await?;
    let new = Version::New.start(&database, &database).await?;

    for form in [
        Form::Guard,
        Form::Reader,
        Form::Permit,
        Form::Transactional,
        Form::Unfenced,
        Form::InnerJoined,
        Form::InnerGuard,
        Form::Joined,
        Form::UntilCommit,
    ] {
        assert_eq!(count_lost_deposits(&[(&*old, form)], &[(&*new, Form::Joined)]).await?, 0, "{form:?}");
    }
    Ok(())
}
