//! Tests for transactions that hold the locks of several paths.

use std::sync::Arc;

use super::{
    database::TestDatabase,
    lab::{FENCED, GRACE, Lab, Released, connection, soon},
    on_each_database,
};
use crate::{
    error::{Error, LostReason},
    hold::Hold,
    transaction::{
        body::source::Origin,
        spec::{Isolation, TxSpec},
        tx::Tx,
    },
};

on_each_database!(
    each_path_of_several_is_fenced,
    each_path_of_several_fences_older_holders,
    several_paths_are_fenced_in_a_joined_call,
    the_loss_of_one_path_refuses_the_commit,
    several_locks_are_kept_until_the_transaction_has_ended,
);

const PATHS: [&str; 3] = ["/a", "/b", "/c"];

fn several<DB: TestDatabase>(lab: &Lab<DB>) -> (Arc<Hold>, Vec<Released>) {
    let (holds, released): (Vec<_>, Vec<_>) = PATHS.iter().map(|path| lab.hold(path)).unzip();
    (Hold::several(&holds), released)
}

async fn commit<DB: TestDatabase>(lab: &Lab<DB>, hold: &Arc<Hold>, id: i64) {
    let mut tx = lab.begin(hold).await.unwrap();
    DB::insert(connection(&mut tx), id).await.unwrap();
    soon(tx.commit()).await.unwrap();
}

async fn each_path_of_several_is_fenced<DB: TestDatabase>() {
    const STRICT: TxSpec =
        TxSpec { isolation: Some(Isolation::Serializable), unfenced: false, requires_new: false };
    let lab = Lab::<DB>::new().await;
    for (id, superseded) in (1..).zip(PATHS) {
        let (old, _) = several(&lab);
        commit(&lab, &lab.hold(superseded).0, id).await;
        for spec in [FENCED, STRICT] {
            match lab.begin_as(&old, spec).await {
                Err(Error::Fenced { path, .. }) => assert_eq!(path.as_str(), superseded),
                other => panic!("{other:?}"),
            }
        }
        commit(&lab, &several(&lab).0, 10 + id).await;
    }
    lab.assert_clean(1000).await;
}

async fn each_path_of_several_fences_older_holders<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    let old = PATHS.map(|path| lab.hold(path).0);
    commit(&lab, &several(&lab).0, 1).await;
    for hold in old {
        let error = lab.begin(&hold).await.unwrap_err();
        assert!(matches!(error, Error::Fenced { .. }), "{error}");
    }
    lab.assert_clean(1000).await;
}

async fn several_paths_are_fenced_in_a_joined_call<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    commit(&lab, &several(&lab).0, 1).await;
    commit(&lab, &lab.hold("/outer").0, 2).await;
    let old = PATHS.map(|path| lab.hold(path).0);
    let (late, _) = several(&lab);
    commit(&lab, &lab.hold("/b").0, 3).await;
    let (outer_hold, _) = lab.hold("/outer");
    let mut outer = lab.begin(&outer_hold).await.unwrap();
    for (hold, is_late) in [(late, true), (several(&lab).0, false)] {
        let origin = Origin::<DB>::Outer(connection(&mut outer));
        let joined = soon(Tx::begin(origin, &hold, FENCED, &lab.background, &lab.states, GRACE)).await;
        match joined {
            Err(Error::Fenced { path, .. }) if is_late => assert_eq!(path.as_str(), "/b"),
            joined => {
                assert!(!is_late);
                let mut tx = joined.unwrap();
                DB::insert(connection(&mut tx), 4).await.unwrap();
                soon(tx.commit()).await.unwrap();
            }
        }
    }
    soon(outer.commit()).await.unwrap();
    assert_eq!(lab.ids().await, [1, 2, 3, 4]);
    for hold in old {
        assert!(matches!(lab.begin(&hold).await, Err(Error::Fenced { .. })));
    }
    lab.assert_clean(1000).await;
}

async fn the_loss_of_one_path_refuses_the_commit<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    for (lost, expected) in PATHS.iter().enumerate() {
        let (hold, _) = several(&lab);
        let mut tx = lab.begin(&hold).await.unwrap();
        DB::insert(connection(&mut tx), 1).await.unwrap();
        assert!(hold.parts()[lost].end(LostReason::NodeGone));
        assert_eq!(soon(hold.ended()).await, LostReason::NodeGone);
        match soon(tx.commit()).await {
            Err(Error::Lost { path, rolled_back: true, .. }) => assert_eq!(path.as_str(), *expected),
            other => panic!("{other:?}"),
        }
    }
    assert!(lab.ids().await.is_empty());
    lab.assert_clean(1000).await;
}

async fn several_locks_are_kept_until_the_transaction_has_ended<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    let (hold, mut released) = several(&lab);
    let mut tx = lab.begin(&hold).await.unwrap();
    DB::insert(connection(&mut tx), 1).await.unwrap();
    hold.release();
    assert!(released.iter().all(|lock| !lock.is_released()), "the transaction is open");
    assert!(!hold.is_gone());
    soon(tx.rollback()).await;
    for lock in &mut released {
        lock.released().await;
    }
    soon(hold.gone()).await;
    lab.assert_clean(1000).await;
}
