DO $$
-- Removes the keys without a row from the setting `zklock.fence_keys`, because row_wait.sql would insert
-- and remove such a row. A query cannot see a row that is uncommitted or newer than its snapshot, but the
-- transaction's statistics count that row's index entry. In any doubt, the key stays.
DECLARE
    fence_table text := current_setting('zklock.fence_table');
    fence_keys text[] := current_setting('zklock.fence_keys');
    fence_key text;
    fence_index oid;
    scans bigint;
    entries bigint;
    is_visible boolean;
BEGIN
    -- A search would take a predicate lock, which conflicts with the writers of other paths.
    IF current_setting('transaction_isolation') = 'serializable' THEN
        RETURN;
    END IF;
    BEGIN
        SELECT indexrelid INTO fence_index FROM pg_index WHERE indrelid = fence_table::regclass AND indisprimary;
        PERFORM set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true);
        FOREACH fence_key IN ARRAY fence_keys LOOP
            -- The first search marks the entries of rolled-back rows as dead, so the second one skips them.
            FOR pass IN 1..2 LOOP
                scans := pg_stat_get_xact_numscans(fence_index);
                entries := pg_stat_get_xact_tuples_returned(fence_index);
                EXECUTE format('SELECT true FROM %s WHERE path = $1', fence_table) INTO is_visible USING fence_key;
                EXIT WHEN is_visible;
                IF pg_stat_get_xact_numscans(fence_index) > scans
                    AND pg_stat_get_xact_tuples_returned(fence_index) = entries THEN
                    fence_keys := array_remove(fence_keys, fence_key);
                    EXIT;
                END IF;
            END LOOP;
        END LOOP;
        -- The exception undoes the two settings.
        RAISE no_data_found;
    EXCEPTION
        WHEN no_data_found OR syntax_error_or_access_rule_violation OR invalid_schema_name
            OR lock_not_available THEN NULL;
    END;
    PERFORM set_config('zklock.fence_keys', fence_keys::text, true);
END
$$
