use zklock_fixtures::{Outcome, counting::count, shared_store::Store, size};

zklock_fixtures::on_every_shared_store! {
    g02_a_killed_process_neither_loses_nor_doubles_a_count
}

/// A third process is killed while it is counting.
async fn g02_a_killed_process_neither_loses_nor_doubles_a_count(store: Store) -> Outcome {
    for mode in ["fair", "unfair unfenced"] {
        count(store, mode, &[size(16, 60), size(16, 60), usize::MAX]).await?;
    }
    Ok(())
}
