DO $$
-- A DO block has neither parameters nor a result, so the setting `zklock.install` carries both. The
-- result is `done`, `busy` or the message of an error. No failure aborts the caller's transaction.
DECLARE
    given json := current_setting('zklock.install');
    usual_limit text := current_setting('lock_timeout');
    missing json;
BEGIN
    -- Locking a table makes the backend notice what other connections have created since BEGIN.
    PERFORM pg_relation_size('pg_catalog.pg_am');
    PERFORM set_config('lock_timeout', '200', true);
    FOR missing IN
        SELECT object FROM json_array_elements(given -> 'objects') object
        WHERE to_regclass(object ->> 0) IS NULL AND to_regproc(object ->> 0) IS NULL
    LOOP
        IF given ->> 'schema' IS NULL THEN
            RAISE 'no schema on the search path exists';
        END IF;
        -- Concurrent statements would conflict in the system catalog.
        PERFORM pg_advisory_xact_lock(hashtextextended(given ->> 'schema', 7811041735130239));
        PERFORM pg_relation_size('pg_catalog.pg_am');
        CONTINUE WHEN to_regclass(missing ->> 0) IS NOT NULL OR to_regproc(missing ->> 0) IS NOT NULL;
        EXECUTE overlay(missing ->> 1 PLACING (given ->> 'schema') || '.' FROM strpos(missing ->> 1, missing ->> 0) FOR 0);
        IF missing ->> 0 = 'zklock_fence' AND given ->> 'store' <> '' THEN
            INSERT INTO zklock_fence (path, ensemble, token, attempt, writer)
            VALUES ('floor:' || (given ->> 'store'), decode(given ->> 'store', 'hex'), '', '', '');
        END IF;
        PERFORM set_config('zklock.created', 'yes', true);
    END LOOP;
    PERFORM set_config('lock_timeout', usual_limit, true), set_config('zklock.install', 'done', true);
EXCEPTION
    WHEN lock_not_available OR deadlock_detected OR unique_violation OR duplicate_table OR duplicate_object THEN
        PERFORM set_config('zklock.install', 'busy', true);
    WHEN OTHERS THEN
        PERFORM set_config('zklock.install', SQLERRM, true);
END
$$
