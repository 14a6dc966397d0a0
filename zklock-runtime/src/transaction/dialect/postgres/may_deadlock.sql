DO $$
-- Finds out whether another transaction can be waiting for this one, which is the case if this one has
-- written a fence row or blocks a backend. The result is a setting.
BEGIN
    PERFORM set_config('zklock.may_deadlock', EXISTS (
        SELECT FROM pg_locks WHERE CASE WHEN granted
            THEN pid = pg_backend_pid() AND mode = 'RowExclusiveLock'
                AND relation IN (SELECT oid FROM pg_class WHERE relname = 'zklock_fence')
            ELSE pg_backend_pid() = ANY (pg_blocking_pids(pid)) END
    )::text, true);
EXCEPTION WHEN insufficient_privilege THEN
    PERFORM set_config('zklock.may_deadlock', 'true', true);
END
$$
