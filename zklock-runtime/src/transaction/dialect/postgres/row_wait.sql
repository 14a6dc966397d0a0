DO $$
-- Waits for the transactions that have written the given fence rows. The arguments and the result are
-- settings, so that this text is constant and takes only one entry in pg_stat_statements.
DECLARE
    fence_table text := current_setting('zklock.fence_table');
    are_free boolean := false;
BEGIN
    BEGIN
        -- A migration that has locked the whole table is no holder, so this wait has no limit.
        EXECUTE format('LOCK TABLE %s IN ROW EXCLUSIVE MODE', fence_table);
        PERFORM set_config('lock_timeout', current_setting('zklock.row_wait'), true);
        -- Unlike a read, an insert also waits for a new row, and takes no predicate lock.
        EXECUTE format(
            'INSERT INTO %s (path, ensemble, token, attempt, writer)
             SELECT unnest($1), $2, $2, $2, $2 ON CONFLICT (path) DO NOTHING',
            fence_table
        ) USING current_setting('zklock.fence_keys')::text[], ''::bytea;
        are_free := true;
        -- The exception undoes the insert and the time limit, and writes nothing to the log.
        RAISE lock_not_available;
    EXCEPTION WHEN lock_not_available THEN
        PERFORM set_config('zklock.are_free', are_free::text, true);
    END;
END
$$
