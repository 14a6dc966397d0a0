DO $$
-- A DO block has neither parameters nor a result, so the setting `zklock.install` carries both. The
-- result is `done`, `busy` or the message of an error. No failure aborts the caller's transaction.
DECLARE
    given json := current_setting('zklock.install');
    usual_limit text := current_setting('lock_timeout');
    missing json;
    target text;
    lookup text;
BEGIN
    -- Locking a table makes the backend notice what other connections have created since BEGIN.
    PERFORM pg_relation_size('pg_catalog.pg_am');
    PERFORM set_config('lock_timeout', '200', true);
    -- Each object has its name, its definition, and its schema unless it belongs on the search path.
    FOR missing IN SELECT json_array_elements(given -> 'objects') LOOP
        target := coalesce(missing ->> 2, given ->> 'schema');
        lookup := concat((missing ->> 2) || '.', missing ->> 0);
        CONTINUE WHEN to_regclass(lookup) IS NOT NULL OR to_regproc(lookup) IS NOT NULL;
        IF target IS NULL THEN
            RAISE 'no schema on the search path exists';
        END IF;
        -- Concurrent statements would conflict in the system catalog.
        PERFORM pg_advisory_xact_lock(hashtextextended(target, 7811041735130239));
        PERFORM pg_relation_size('pg_catalog.pg_am');
        CONTINUE WHEN to_regclass(lookup) IS NOT NULL OR to_regproc(lookup) IS NOT NULL;
        EXECUTE overlay(missing ->> 1 PLACING target || '.' FROM strpos(missing ->> 1, missing ->> 0) FOR 0);
        IF missing ->> 0 = 'zklock_fence' THEN
            EXECUTE 'INSERT INTO ' || target || '.zklock_fence (path, ensemble, token, attempt, writer) VALUES ($1, $2, $3, $3, $3)'
            USING 'floor:' || (given ->> 'store'), decode(given ->> 'store', 'hex'), ''::bytea;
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
