CREATE OR REPLACE FUNCTION zklock_begin_v3(
    -- The advisory lock by which another connection can find and abort this transaction.
    transaction_key bigint,
    -- The time limits, such as '5000ms', or NULL if the lock has no timeout.
    statement_limit text,
    idle_limit text,

    -- The fence rows to advance, in the order of their paths, and the values to write to them.
    fence_table text,
    fence_keys text[],
    store_id bytea,
    new_token bytea,
    new_attempt bytea,
    new_writer bytea,
    -- Whether this database is known to store the locks.
    has_lock_tables boolean,

    -- These are NULL unless the transaction takes the locks itself. It then has no token yet.
    lock_keys bigint[],
    lock_paths text[],
    lock_session uuid,
    released_entries bigint[],
    holder_label text,
    -- How many milliseconds to wait for the holder of each path. With '0', the function does not wait.
    -- If the caller already has its locks, this limits the wait for each fence row, unless it is '0'.
    wait_limit text
)
-- The first element of the result is the outcome. After `ready` come the values at the end of this
-- function. An array costs the server less than OUT parameters do.
--
--   ready        The body may run.
--   early        The transaction holds the locks, but began before their previous holder did. The two
--                parts of its token follow.
--   refused      A fence row rejects the token, or is missing and cannot be created here.
--   snapshot     The fence row was not advanced, and the isolation level forbids creating it.
--   busy         A path has a holder or a queue entry. The transaction holds none of the locks.
--   unsupported  This connection cannot take locks inside a transaction.
--   elsewhere    The search path does not lead to the fence table that the caller named.
RETURNS text[]
LANGUAGE plpgsql
-- Plans are made once per connection, often while the tables are still small. Index scans stay fast
-- when the tables grow, and at SERIALIZABLE they do not conflict with writes on other paths. These
-- four settings end with the function, whereas those from `set_config` last until COMMIT.
SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off
SET enable_bitmapscan = off
SET jit = off
AS $$
-- zklock calls this function right after BEGIN. It sets the time limits, advances the fence rows, and
-- can take the locks. The function runs with the rights and the search path of its caller.
--
-- PL/pgSQL sets up each expression anew in every transaction, so the usual case is written to
-- evaluate as few expressions as possible.
DECLARE
    fence_oid oid := to_regclass(fence_table);
    isolation_level text := current_setting('transaction_isolation');
    server_started bigint := date_part('epoch', pg_postmaster_start_time()) * 1000000;
    token_run bigint;
    token_number bigint;
    is_split boolean := false;
    lock_key bigint;
    fence_key text;
    floor_key text;
    usual_limit text;
    ignored text;
BEGIN
    IF fence_oid IS DISTINCT FROM to_regclass('zklock_fence') THEN
        RETURN '{elsewhere}';
    END IF;

    -- Only a connection that is aborting this transaction can hold this lock.
    IF NOT pg_try_advisory_xact_lock(transaction_key) THEN
        RETURN '{refused}';
    END IF;

    -- Lower the time limits, but keep any lower value that an operator has set.
    IF statement_limit IS NOT NULL THEN
        IF concat(
            current_setting('idle_in_transaction_session_timeout'),
            current_setting('statement_timeout'),
            current_setting('lock_timeout')
        ) = '000' THEN
            ignored := concat(
                set_config('idle_in_transaction_session_timeout', idle_limit, true),
                set_config('statement_timeout', statement_limit, true),
                set_config('lock_timeout', statement_limit, true)
            );
        ELSE
            ignored := concat(
                CASE WHEN (nullif(current_setting('idle_in_transaction_session_timeout'), '0')::interval
                        <= idle_limit::interval) IS NOT TRUE
                    THEN set_config('idle_in_transaction_session_timeout', idle_limit, true) END,
                CASE WHEN (nullif(current_setting('statement_timeout'), '0')::interval
                        <= statement_limit::interval) IS NOT TRUE
                    THEN set_config('statement_timeout', statement_limit, true) END,
                CASE WHEN (nullif(current_setting('lock_timeout'), '0')::interval
                        <= statement_limit::interval) IS NOT TRUE
                    THEN set_config('lock_timeout', statement_limit, true) END
            );
        END IF;
        -- No other limit applies while the server is blocked sending a result to a paused client.
        -- Systems other than Linux would log that they lack the socket option.
        ignored := CASE WHEN version() LIKE '%linux%'
            AND current_setting('tcp_user_timeout', true)::int8 NOT BETWEEN 1 AND rtrim(idle_limit, 'ms')::int8
            THEN set_config('tcp_user_timeout', idle_limit, true) END;
        -- This limit exists from PostgreSQL 17. A running timer restarts only after a zero.
        IF current_setting('transaction_timeout', true) IS NOT NULL THEN
            ignored := CASE WHEN (nullif(current_setting('transaction_timeout'), '0')::interval
                    <= idle_limit::interval) IS NOT TRUE
                THEN set_config('transaction_timeout', '0', true)
                    || set_config('transaction_timeout', idle_limit, true) END;
        END IF;
    END IF;

    IF lock_keys IS NOT NULL THEN
        -- At a higher level, the transaction's snapshot would be older than the lock.
        IF isolation_level <> 'read committed' THEN
            RETURN '{unsupported}';
        END IF;
        ignored := set_config('application_name', holder_label, true);

        -- An exception releases the locks of this block at once, and writes nothing to the log.
        BEGIN
            FOREACH lock_key IN ARRAY lock_keys LOOP
                CONTINUE WHEN pg_try_advisory_xact_lock(lock_key);
                -- Waiting is useless if the queue has entries, and would delay their grants.
                IF wait_limit = '0' OR EXISTS (
                    SELECT FROM zklock_line
                    WHERE path = ANY (lock_paths) AND (session <> lock_session OR place <> ALL (released_entries))
                ) THEN
                    RAISE lock_not_available;
                END IF;
                usual_limit := current_setting('lock_timeout');
                ignored := set_config('lock_timeout', wait_limit, true);
                ignored := pg_advisory_xact_lock(lock_key);
                ignored := set_config('lock_timeout', usual_limit, true);
            END LOOP;

            -- This statement takes a new snapshot, so it sees every queue entry that was granted before
            -- the advisory locks were taken. The caller's session proves that these tables store its
            -- locks. The store's id would not prove that, because a copy of the database has it too.
            SELECT s.run, nextval('zklock_ticket') INTO token_run, token_number
            FROM zklock_server s, zklock_run r
            WHERE EXISTS (SELECT FROM zklock_session WHERE id = lock_session)
                AND NOT EXISTS (
                    SELECT FROM zklock_line
                    WHERE path = ANY (lock_paths) AND (session <> lock_session OR place <> ALL (released_entries))
                )
                AND uuid_send(s.ensemble) = store_id
                -- A run of tokens ends when the server restarts, or the database is restored or copied.
                -- The two tables have three rows in all, so the arithmetic keeps their indexes unused.
                AND r.run + s.run = 0
                AND r.started # r.xmin::text::bigint
                    = hashtextextended(pg_relation_filepath('zklock_ticket'), server_started);
            IF NOT FOUND THEN
                RAISE lock_not_available;
            END IF;
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            PERFORM FROM zklock_session WHERE id = lock_session;
            RETURN CASE WHEN FOUND THEN '{busy}' ELSE '{unsupported}' END::text[];
        END;
        new_token := substr(int8send(token_run), 5) || substr(int8send(token_number), 3) || int4send(0);
    ELSIF wait_limit <> '0' THEN
        usual_limit := current_setting('lock_timeout');
        ignored := set_config('lock_timeout', wait_limit, true);
    END IF;

    -- Services with different search paths may have separate tables, and still write the same data.
    -- An advisory lock makes their transactions on one path wait for each other. If the locks are
    -- stored here, that lock is cheaper than a search of the catalog for other tables.
    IF NOT has_lock_tables OR isolation_level <> 'read committed' THEN
        is_split := EXISTS (SELECT FROM pg_class WHERE relname = 'zklock_server' OFFSET 1)
            OR EXISTS (SELECT FROM pg_class WHERE relname = 'zklock_fence' OFFSET 1);
    END IF;
    FOREACH fence_key IN ARRAY fence_keys LOOP
        IF has_lock_tables THEN
            ignored := pg_advisory_xact_lock(hashtextextended(fence_key, 7811041735130238));
        ELSIF is_split THEN
            ignored := pg_advisory_xact_lock(hashtextextended(fence_key || CASE
                WHEN EXISTS (SELECT FROM pg_class WHERE relname = 'zklock_server') THEN ''
                ELSE encode(store_id, 'hex') END, 7811041735130238));
        END IF;
    END LOOP;

    FOREACH fence_key IN ARRAY fence_keys LOOP
        UPDATE zklock_fence SET token = new_token, attempt = new_attempt, writer = new_writer, updated_at = now()
        WHERE path = fence_key AND ensemble = store_id
            AND (token < new_token OR token = new_token AND attempt = new_attempt)
            AND (updated_at < now() OR lock_keys IS NULL);
        CONTINUE WHEN FOUND;

        -- `now()` is the time of BEGIN, and `updated_at` is that of the previous holder.
        IF lock_keys IS NOT NULL AND EXISTS (SELECT FROM zklock_fence WHERE path = fence_key AND updated_at >= now()) THEN
            RETURN ARRAY['early', token_run::text, token_number::text];
        END IF;

        -- At a higher level, the floor could not be read afresh, and the insert could make
        -- transactions on other paths fail. The caller then creates the row before BEGIN.
        IF isolation_level NOT IN ('read committed', 'read uncommitted') THEN
            RETURN '{snapshot}';
        END IF;

        -- If the lock tables were emptied after the lock was granted, the store has a new id. A row
        -- with the old id would reject every later holder.
        IF lock_keys IS NULL AND has_lock_tables THEN
            IF has_table_privilege(to_regclass('zklock_server'), 'SELECT') IS NOT TRUE THEN
                RETURN '{refused}';
            ELSIF NOT EXISTS (SELECT FROM zklock_server WHERE only_row AND uuid_send(ensemble) = store_id) THEN
                RETURN '{refused}';
            END IF;
        END IF;

        -- The floor row has the lowest token that a new row accepts.
        floor_key := 'floor:' || encode(store_id, 'hex');

        -- Other connections cannot see the new row until COMMIT, so two advisory locks announce it.
        -- The first lets `adopt_fence` wait for the row. The second lets zklock find this
        -- transaction if its process dies.
        IF NOT (pg_try_advisory_xact_lock_shared(hashtextextended(floor_key, fence_oid::bigint))
            AND pg_try_advisory_xact_lock_shared(hashtextextended(fence_key, fence_oid::bigint)))
        THEN
            RETURN '{refused}';
        END IF;

        INSERT INTO zklock_fence (path, ensemble, token, attempt, writer)
        SELECT fence_key, store_id, new_token, new_attempt, new_writer
        FROM zklock_fence WHERE path = floor_key AND token < new_token
        ON CONFLICT (path) DO NOTHING;
        IF NOT FOUND THEN
            RETURN '{refused}';
        END IF;

        -- A sweep may have deleted a newer holder's row during the insert. That sweep raised the
        -- floor in the same commit, so read the floor again. Locking the floor row instead would
        -- block every sweep until the body has finished.
        PERFORM FROM zklock_fence WHERE path = floor_key AND token < new_token;
        IF NOT FOUND THEN
            RAISE serialization_failure USING MESSAGE = 'the floor of zklock_fence rose while a row was created';
        END IF;
    END LOOP;

    IF usual_limit IS NOT NULL THEN
        ignored := set_config('lock_timeout', usual_limit, true);
    END IF;

    -- Besides its token, the caller gets what it needs to look up the outcome of an unanswered COMMIT.
    RETURN ARRAY[
        'ready', token_run::text, token_number::text, isolation_level, server_started::text,
        current_database()::text, txid_current()::text, fence_oid::text, current_setting('role'),
        is_split::text
    ];
END
$$
