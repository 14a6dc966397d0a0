DO $$
-- Waits for the transactions that have written the given fence rows. The arguments and the result are
-- settings, so that this text is constant and takes only one entry in pg_stat_statements.
DECLARE
    fence_table text := current_setting('zklock.fence_table');
    fence_keys text[] := current_setting('zklock.fence_keys');
    outcome text := 'free';
BEGIN
    BEGIN
        IF fence_keys = '{}' THEN
            RAISE no_data_found;
        END IF;
        -- A migration that has locked the whole table is no holder, so this wait has no limit.
        EXECUTE format('LOCK TABLE %s IN ROW EXCLUSIVE MODE', fence_table);
        PERFORM set_config('lock_timeout', current_setting('zklock.row_wait'), true);
        IF has_table_privilege(fence_table, 'INSERT') THEN
            -- Unlike a read, an insert also waits for a new row, and takes no predicate lock.
            EXECUTE format(
                'INSERT INTO %s (path, ensemble, token, attempt, writer)
                 SELECT unnest($1), $2, $2, $2, $2 ON CONFLICT (path) DO NOTHING',
                fence_table
            ) USING fence_keys, ''::bytea;
        ELSE
            EXECUTE format('SELECT FROM %s WHERE path = ANY ($1) FOR SHARE', fence_table) USING fence_keys;
        END IF;
        -- The exception undoes the statement and the time limit, and writes nothing to the log.
        RAISE no_data_found;
    EXCEPTION
        WHEN lock_not_available THEN outcome := 'locked';
        WHEN serialization_failure THEN outcome := 'changed';
        -- An unfenced call needs no access to the table. A fenced call gets the error when it writes its row.
        WHEN insufficient_privilege OR read_only_sql_transaction THEN outcome := 'forbidden';
        WHEN no_data_found OR undefined_table OR invalid_schema_name THEN NULL;
    END;
    PERFORM set_config('zklock.row_state', outcome, true);
END
$$
