DO $$
-- Waits for the transactions that have written the given fence rows. The block takes no lock, changes no
-- data and does not abort the caller's transaction. Its arguments and its result are settings.
DECLARE
    ends timestamptz := clock_timestamp() + least(
        current_setting('zklock.row_wait')::int * interval '1ms',
        nullif(current_setting('statement_timeout'), '0')::interval * 0.9
    );
    outcome text := 'free';
    fence_key text;
BEGIN
    FOREACH fence_key IN ARRAY current_setting('zklock.fence_keys')::text[] LOOP
        BEGIN
            PERFORM set_config(
                'lock_timeout', greatest(ceil(date_part('epoch', ends - clock_timestamp()) * 1000), 1)::int::text, true
            );
            PERFORM set_config('search_path', current_setting('zklock.search_path'), true);
            -- Unlike a read, an insert also waits for a new row, and takes no predicate lock.
            INSERT INTO zklock_fence (path, ensemble, token, attempt, writer)
            VALUES (fence_key, '', '', '', '') ON CONFLICT (path) DO NOTHING;
            -- The exception undoes the insert and the settings, and writes nothing to the log.
            RAISE no_data_found;
        EXCEPTION
            -- If the row passes straight to another transaction, `lock_timeout` starts again, and
            -- `statement_timeout` can end the wait.
            WHEN lock_not_available OR query_canceled THEN outcome := 'locked';
            WHEN deadlock_detected THEN outcome := 'deadlock';
            -- The caller's next attempt reports any other error.
            WHEN OTHERS THEN NULL;
        END;
        EXIT WHEN outcome <> 'free';
    END LOOP;
    PERFORM set_config('zklock.watched', outcome, true);
END
$$
