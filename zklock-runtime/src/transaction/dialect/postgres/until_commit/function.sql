CREATE OR REPLACE FUNCTION zklock_until_commit_v2(
    -- The paths in byte order, with the keys of their fence rows and the values to write to those rows.
    -- Without tokens, the caller has not queued, and the function takes the locks directly.
    lock_paths text[],
    fence_keys text[],
    new_tokens bytea[],
    new_attempts bytea[],
    store_id bytea,
    -- The token of the floor row if the caller has read it outside this transaction, or else NULL. That
    -- read must follow the transaction's snapshot.
    known_floor bytea,

    -- The advisory lock of each path. The array is empty if the transaction may take no more of them.
    lock_keys bigint[],
    -- The caller's session if its locks are stored in PostgreSQL, or else NULL.
    lock_session uuid,
    released_entries bigint[],
    -- The fence table beside which the caller has found its lock tables before, or else 0.
    home_fence oid,

    -- With tokens, the new value of the setting `zklock.held`. Without tokens, the words to append to
    -- that setting, with `%` for the token. The setting has two words per path.
    held_words text,
    most_held integer,
    holder_label text,
    -- In milliseconds: the wait for each advisory lock of a path, the wait for each other lock, and the
    -- time limits for the rest of the transaction, which are 0 if the lock has no timeout.
    path_wait integer,
    row_wait integer,
    statement_limit integer,
    idle_limit integer,

    -- A second id of the same lock store, which existing fence rows may have, or else NULL.
    store_alias bytea,
    -- Whether the time limits come from a default `timeout`, which only the transaction's first lock applies.
    is_default_limit boolean
)
-- The result consists of words. Unless the first is `ready`, the function has changed nothing.
--
--   ready TOKEN LOCAL HOME FIRST TLS HIDING
--                            The transaction has the paths. LOCAL says whether this database stores the
--                            locks, and HOME is the next `home_fence`. The rest serves warnings. FIRST says
--                            that the transaction had no lock yet, and TLS that the server offers TLS.
--                            HIDING is the database's name if it has lock tables that were not found.
--   busy N                   Path number N has a holder or a queue entry.
--   refused N STORE TOKEN    The fence row of path number N or the floor row, which has these values,
--                            rejects the caller's token.
--   queue                    The locks cannot be taken directly.
RETURNS text
LANGUAGE plpgsql
-- These settings end with the function. The first four keep its plans fast while the tables grow.
SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off
SET enable_bitmapscan = off
SET jit = off
SET lock_timeout = 50
AS $$
-- zklock calls this function inside a transaction of the application, with the rights and the search
-- path of that transaction. It takes the same locks as `zklock_begin_v3`, in the same order.
DECLARE
    fence_oid oid := to_regclass('zklock_fence');
    has_snapshot boolean := current_setting('transaction_isolation') NOT LIKE 'read %';
    is_direct boolean := new_tokens = '{}';
    has_room boolean := lock_keys <> '{}';
    is_local boolean := is_direct;
    held text := current_setting('zklock.held', true);
    is_first_lock boolean := concat(current_setting('zklock.highest', true)) = '';
    nth integer := 1;
    direct_token bytea;
    is_new boolean;
    floor_key text;
    floor_token bytea;
    longest_wait integer;
    hiding_database text;
    outcome text;
    ignored text;
BEGIN
    -- An older snapshot would hide queue entries. The caller deals with paths that it already holds.
    IF is_direct AND (has_snapshot OR fence_oid IS DISTINCT FROM home_fence) THEN
        RETURN 'queue';
    ELSIF is_direct AND held <> '' THEN
        IF string_to_array(held, ' ') && string_to_array(held_words, ' ')
            OR cardinality(string_to_array(held, ' ')) / 2 + cardinality(lock_paths) > most_held
        THEN
            RETURN 'queue';
        END IF;
        held_words := held || ' ' || held_words;
    END IF;

    -- Each wait must end before `statement_timeout`, which would abort the caller's transaction.
    IF current_setting('statement_timeout') <> '0' THEN
        longest_wait := ceil(date_part('epoch', current_setting('statement_timeout')::interval) * 1000 / 3);
        path_wait := least(path_wait, longest_wait);
        row_wait := least(row_wait, longest_wait);
    END IF;

    IF NOT is_direct AND lock_session IS NOT NULL THEN
        -- Only a local holder may keep a table lock on `zklock_session`, because waiters end a
        -- transaction that has this lock and no session. An older snapshot may lack the session.
        BEGIN
            IF NOT EXISTS (SELECT FROM zklock_server WHERE only_row AND uuid_send(ensemble) = store_id) THEN
                -- The lock tables were emptied. A fence row with the old id would reject all later holders.
                IF fence_oid = home_fence THEN
                    RETURN 'busy 1';
                END IF;
            ELSIF EXISTS (SELECT FROM zklock_session WHERE id = lock_session) OR has_snapshot THEN
                is_local := true;
            ELSE
                RAISE no_data_found;
            END IF;
        EXCEPTION WHEN no_data_found OR undefined_table OR insufficient_privilege THEN
            NULL;
        END;
        IF NOT is_local THEN
            SELECT current_database() INTO hiding_database FROM pg_class WHERE relname = 'zklock_server' LIMIT 1;
        END IF;
    END IF;

    IF is_local AND has_room THEN
        FOR i IN 1 .. cardinality(lock_keys) LOOP
            CONTINUE WHEN pg_try_advisory_xact_lock(lock_keys[i]);
            nth := i;
            -- Waiting is useless if the queue has entries, and would delay their grants.
            IF path_wait = 0 OR is_direct AND EXISTS (
                SELECT FROM zklock_line
                WHERE path = ANY (lock_paths) AND (session <> lock_session OR place <> ALL (released_entries))
            ) THEN
                RAISE lock_not_available;
            END IF;
            ignored := set_config('lock_timeout', path_wait::text, true);
            ignored := pg_advisory_xact_lock(lock_keys[i]);
        END LOOP;
    END IF;
    ignored := set_config('lock_timeout', row_wait::text, true);

    IF is_direct THEN
        -- This statement sees every queue entry that was granted before the advisory locks were taken.
        -- Its last two conditions fail after a restart or a restore, until a new run of tokens begins.
        SELECT substr(int8send(s.run), 5) || substr(int8send(nextval('zklock_ticket')), 3) || int4send(0)
        INTO direct_token
        FROM zklock_server s, zklock_run r
        WHERE EXISTS (SELECT FROM zklock_session WHERE id = lock_session)
            AND NOT EXISTS (
                SELECT FROM zklock_line
                WHERE path = ANY (lock_paths) AND (session <> lock_session OR place <> ALL (released_entries))
            )
            AND uuid_send(s.ensemble) = store_id
            AND r.run + s.run = 0
            AND r.started # r.xmin::text::bigint = hashtextextended(
                pg_relation_filepath('zklock_ticket'),
                (date_part('epoch', pg_postmaster_start_time()) * 1000000)::bigint
            );
        IF NOT FOUND THEN
            RAISE lock_not_available;
        END IF;
        held_words := replace(held_words, '%', encode(direct_token, 'hex'));
    END IF;

    -- Services with separate tables in several schemas exclude each other through a further advisory
    -- lock. If there is room for that lock, it is cheaper than a search of the catalog.
    IF is_local AND has_room THEN
        FOR i IN 1 .. cardinality(fence_keys) LOOP
            nth := i;
            ignored := pg_advisory_xact_lock(hashtextextended(fence_keys[i], 7811041735130238));
        END LOOP;
    ELSIF EXISTS (SELECT FROM pg_class WHERE relname = 'zklock_server' OFFSET 1)
        OR EXISTS (SELECT FROM pg_class WHERE relname = 'zklock_fence' OFFSET 1)
    THEN
        FOR i IN 1 .. cardinality(fence_keys) LOOP
            nth := i;
            ignored := pg_advisory_xact_lock(hashtextextended(fence_keys[i] || CASE
                WHEN EXISTS (SELECT FROM pg_class WHERE relname = 'zklock_server') THEN ''
                ELSE encode(store_id, 'hex') END, 7811041735130238));
        END LOOP;
    END IF;

    FOR i IN 1 .. cardinality(fence_keys) LOOP
        nth := i;
        -- Unlike an UPDATE, an upsert causes no conflicts with other paths at SERIALIZABLE. An enclosing
        -- call with the same attempt may still need its `writer` to prove its commit.
        INSERT INTO zklock_fence AS stored (path, ensemble, token, attempt, writer)
        VALUES (fence_keys[i], store_id, coalesce(direct_token, new_tokens[i]), new_attempts[i], new_attempts[i])
        ON CONFLICT (path) DO UPDATE
        SET token = excluded.token, attempt = excluded.attempt, updated_at = greatest(stored.updated_at, now()),
            writer = CASE WHEN stored.attempt = excluded.attempt THEN stored.writer ELSE excluded.writer END
        WHERE stored.ensemble IN (store_id, store_alias)
            AND (stored.token < excluded.token OR stored.token = excluded.token AND stored.attempt = excluded.attempt)
        RETURNING stored.xmax = '0' INTO is_new;
        IF NOT FOUND THEN
            SELECT concat_ws(' ', 'refused', i, encode(ensemble, 'hex'), encode(token, 'hex')) INTO outcome
            FROM zklock_fence WHERE path = fence_keys[i];
            RAISE lock_not_available;
        END IF;
        CONTINUE WHEN is_local AND NOT is_new;

        -- Other connections cannot see who has written the row, so a shared advisory lock tells them.
        IF has_room THEN
            ignored := pg_advisory_xact_lock_shared(hashtextextended(fence_keys[i], fence_oid::bigint));
        END IF;
        CONTINUE WHEN NOT is_new;

        -- A new row must have a higher token than the floor row, which a sweep raises when it deletes
        -- rows. The advisory lock makes `adopt_fence` wait for the new row.
        floor_key := 'floor:' || encode(store_id, 'hex');
        ignored := pg_advisory_xact_lock_shared(hashtextextended(floor_key, fence_oid::bigint));
        floor_token := known_floor;
        IF floor_token IS NULL THEN
            SELECT token INTO floor_token FROM zklock_fence WHERE path = floor_key;
        END IF;
        IF floor_token >= coalesce(direct_token, new_tokens[i]) THEN
            outcome := concat_ws(' ', 'refused', i, encode(store_id, 'hex'), encode(floor_token, 'hex'));
            RAISE lock_not_available;
        ELSIF has_snapshot THEN
            -- A sweep may have deleted a newer holder's row since the snapshot, and raised the floor in the
            -- same commit. The server fails this insert if the floor row has changed since then. Unlike a
            -- locking read, the insert also notices a new floor row, and takes no predicate lock.
            BEGIN
                INSERT INTO zklock_fence (path, ensemble, token, attempt, writer)
                VALUES (floor_key, store_id, '', '', '') ON CONFLICT (path) DO NOTHING;
                -- Undo the insert, for which the transactions on other new paths would have to wait.
                IF FOUND THEN
                    RAISE no_data_found;
                END IF;
            EXCEPTION WHEN no_data_found THEN
                NULL;
            END;
        -- A missing floor row rejects no token, so the other transactions need not wait for this insert.
        ELSIF floor_token IS NULL THEN
            INSERT INTO zklock_fence (path, ensemble, token, attempt, writer)
            SELECT floor_key, store_id, '', '', '' WHERE pg_try_advisory_xact_lock(hashtextextended(floor_key, 0))
            ON CONFLICT (path) DO NOTHING;
        END IF;
    END LOOP;

    ignored := concat(
        set_config('zklock.held', held_words, true),
        set_config('zklock.highest', greatest(current_setting('zklock.highest', true) COLLATE "C", lock_paths[nth]), true),
        -- Only the label of a local holder starts with `zk:`, which says that it names a session here.
        CASE WHEN current_setting('application_name') NOT LIKE 'zk:%' THEN set_config(
            'application_name', CASE WHEN is_local THEN holder_label ELSE 'zk-' || substr(holder_label, 4) END, true
        ) END
    );

    -- Lower the time limits, but keep any lower value that an operator or an earlier lock has set.
    IF statement_limit > 0 AND (is_first_lock OR NOT is_default_limit) THEN
        ignored := concat(
            CASE WHEN longest_wait IS NULL OR current_setting('statement_timeout')::interval > statement_limit * interval '1ms'
                THEN set_config('statement_timeout', statement_limit::text, true) END,
            CASE WHEN (nullif(current_setting('idle_in_transaction_session_timeout'), '0')::interval
                    <= idle_limit * interval '1ms') IS NOT TRUE
                THEN set_config('idle_in_transaction_session_timeout', idle_limit::text, true) END,
            -- No other limit applies while the server is blocked sending a result to a paused client.
            CASE WHEN version() LIKE '%linux%' AND current_setting('tcp_user_timeout', true)::int8 NOT BETWEEN 1 AND idle_limit
                THEN set_config('tcp_user_timeout', idle_limit::text, true) END
        );
        -- This limit exists from PostgreSQL 17. A running timer restarts only after a zero.
        IF current_setting('transaction_timeout', true) IS NOT NULL THEN
            ignored := CASE WHEN (nullif(current_setting('transaction_timeout'), '0')::interval
                    <= idle_limit * interval '1ms') IS NOT TRUE
                THEN set_config('transaction_timeout', '0', true)
                    || set_config('transaction_timeout', idle_limit::text, true)
                    || set_config('zklock.limited_at', date_part('epoch', clock_timestamp())::numeric::text, true) END;
        END IF;
    END IF;

    -- Other transactions must not rely on a function that this one has created and not committed.
    RETURN concat('ready ', encode(direct_token, 'hex'), ' ', is_local, ' ',
        CASE WHEN is_local AND current_setting('zklock.created', true) IS DISTINCT FROM 'yes' THEN fence_oid ELSE 0 END,
        ' ', is_first_lock, ' ', current_setting('ssl', true) = 'on', ' ', hiding_database);
-- An exception undoes the locks, rows and settings above, and writes nothing to the log.
EXCEPTION
    WHEN lock_not_available OR deadlock_detected THEN
        RETURN coalesce(outcome, 'busy ' || nth::text);
    WHEN undefined_table OR insufficient_privilege THEN
        IF is_direct THEN
            RETURN 'queue';
        END IF;
        RAISE;
END
$$
