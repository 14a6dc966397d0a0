//! Makes the server refuse a body's own COMMIT (G12).
//!
//! PostgreSQL runs the query of a cursor `WITH HOLD` when its transaction commits. The query of the *guard cursor*
//! fails, so the transaction can commit only after zklock has closed that cursor. The cursor precedes the guard
//! savepoint, because a rollback to a savepoint closes all later cursors.
//!
//! The query first turns `exit_on_error` on, so its failure also ends the connection. A body that ignored the
//! refusal would otherwise commit its later statements one by one. Unlike `pg_terminate_backend`, that setting
//! needs no privilege, keeps the message, and does not look like a shutdown to Pgpool-II.
//!
//! The guard cannot stop the writes that follow a body's ROLLBACK, or a COMMIT that follows `CLOSE ALL`. The check
//! before COMMIT reports both. `tests/databases/postgres/own_commit.rs` tests the guard.

/// The statements that precede the body.
pub(super) const SET: &str = "DECLARE zklock_guard CURSOR WITH HOLD FOR SELECT set_config('exit_on_error', 'on', true), \
    current_setting('zklock has refused a COMMIT in the body of a transactional call'); SAVEPOINT zklock_guard";

/// The statements that check that the transaction is still open, and allow its COMMIT.
pub(super) const RELEASE: &str = "RELEASE SAVEPOINT zklock_guard; CLOSE zklock_guard";
