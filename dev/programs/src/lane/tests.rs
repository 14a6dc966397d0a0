//! Leaves something behind on purpose, and expects the lane to notice.
//!
//! A test shortens the patience only for a wait that can never succeed, so a slow machine cannot change its result.

use std::rc::Rc;
use std::time::Duration;

use tokio::task::LocalSet;

use super::inspection::{check_connections, check_paths};
use super::{Lane, Panics};
use crate::checks::{Rule, Violation};
use crate::language::{Call, Form, Kind, Round, SEMAPHORES, Step};
use crate::setups::{Servers, Setup};

const SHORT: Duration = Duration::from_millis(300);

async fn lane(setup: &str, panics: Panics) -> Lane {
    let servers = Servers::start(Setup::named(setup).unwrap()).await.unwrap();
    Lane::open(Rc::new(servers), panics).await.unwrap()
}

async fn play(lane: &mut Lane, steps: Vec<Step>) -> Vec<Rule> {
    let played = LocalSet::new().run_until(lane.play(&Round { programs: vec![steps] })).await.unwrap();
    rules(&played.violations)
}

fn rules(violations: &[Violation]) -> Vec<Rule> {
    violations.iter().map(|violation| violation.rule).collect()
}

#[tokio::test]
async fn a_program_that_never_ends_is_a_hang_and_the_lane_recovers() {
    let mut lane = lane("sqlite", Panics::default()).await;
    lane.patience = SHORT;
    assert_eq!(play(&mut lane, vec![Step::Pause(Duration::from_hours(1))]).await, [Rule::Hang]);

    let payment = Step::Call(Call::new(Form::Transactional, vec![0], vec![Step::Pay(0), Step::AfterCommit]));
    assert_eq!(play(&mut lane, vec![payment]).await, []);
}

#[tokio::test]
async fn only_an_unplanned_panic_fails_a_round() {
    let mut lane = lane("sqlite", Panics::collect()).await;
    assert_eq!(play(&mut lane, vec![Step::Panic]).await, []);

    tokio::spawn(async { panic!("this panic is part of a test") }).await.unwrap_err();
    assert_eq!(play(&mut lane, Vec::new()).await, [Rule::Panic]);
}

#[tokio::test]
async fn a_lock_that_stays_taken_is_found() {
    let mut lane = lane("sqlite", Panics::default()).await;
    lane.patience = SHORT;

    for (kind, account) in [(Kind::Mutex, 0), (Kind::Read, 4), (Kind::Permit, SEMAPHORES[0])] {
        let stage = lane.next_stage();
        stage.requested.borrow_mut().insert(account);
        let lock = stage.lock(&stage.instances[1].locks, kind, &[account]);
        let _guard = lock.wait(None).timeout(None).acquire().await.unwrap();
        assert_eq!(check_paths(&lane, &stage).await.unwrap_err().rule, Rule::LeftoverLock);
    }
}

#[tokio::test]
async fn a_connection_that_does_not_return_is_found() {
    let mut lane = lane("sqlite", Panics::default()).await;
    lane.patience = SHORT;

    let pool = &lane.instances[0].pool;
    let _connection = pool.acquire().await.unwrap();
    assert!(check_connections(&lane, pool).await.is_err());
}

async fn each_statement_leaves_an_unclean_connection(setup: &str, statements: &[&str]) {
    let lane = lane(setup, Panics::default()).await;
    let pool = &lane.instances[0].pool;

    for statement in statements {
        assert_eq!(rules(&check_connections(&lane, pool).await.unwrap()), [], "before {statement}");
        // The manual's hook for MariaDB closes a connection that replies late, so the statement may need a repeat.
        let found = super::eventually(lane.patience, async || {
            pool.script(statement).await?;
            let found = check_connections(&lane, pool).await?;
            anyhow::ensure!(!found.is_empty(), "{statement} has not been noticed");
            Ok(found)
        });
        assert_eq!(rules(&found.await.unwrap()), [Rule::UncleanConnection], "after {statement}");
    }
}

#[tokio::test]
async fn an_unclean_connection_is_found_on_sqlite() {
    each_statement_leaves_an_unclean_connection("sqlite", &["BEGIN", "PRAGMA busy_timeout = 7"]).await;
}

#[tokio::test]
async fn an_unclean_connection_is_found_on_postgres() {
    let statements = ["BEGIN", "SET lock_timeout = 7", "SELECT pg_advisory_lock(7)::text"];
    each_statement_leaves_an_unclean_connection("postgres-repeatable-read", &statements).await;
}

#[tokio::test]
async fn an_unclean_connection_is_found_on_mariadb() {
    let statements = ["BEGIN", "SET autocommit = 0", "DO GET_LOCK('left', 0)"];
    each_statement_leaves_an_unclean_connection("mariadb-myisam", &statements).await;
}
