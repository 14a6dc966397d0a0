--
-- PostgreSQL database dump
--


-- Dumped from database version 15.18 (Debian 15.18-0+deb12u1)
-- Dumped by pg_dump version 15.18 (Debian 15.18-0+deb12u1)

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

--
-- Name: zklock_begin_v3(bigint, text, text, text, text[], bytea, bytea, bytea, bytea, boolean, bigint[], text[], uuid, bigint[], text, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.zklock_begin_v3(transaction_key bigint, statement_limit text, idle_limit text, fence_table text, fence_keys text[], store_id bytea, new_token bytea, new_attempt bytea, new_writer bytea, has_lock_tables boolean, lock_keys bigint[], lock_paths text[], lock_session uuid, released_entries bigint[], holder_label text, wait_limit text) RETURNS text[]
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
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
$$;


--
-- Name: zklock_until_commit_v2(text[], text[], bytea[], bytea[], bytea, bytea, bigint[], uuid, bigint[], oid, text, integer, text, integer, integer, integer, integer, bytea, boolean); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.zklock_until_commit_v2(lock_paths text[], fence_keys text[], new_tokens bytea[], new_attempts bytea[], store_id bytea, known_floor bytea, lock_keys bigint[], lock_session uuid, released_entries bigint[], home_fence oid, held_words text, most_held integer, holder_label text, path_wait integer, row_wait integer, statement_limit integer, idle_limit integer, store_alias bytea, is_default_limit boolean) RETURNS text
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET lock_timeout TO '50'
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
$$;


SET default_tablespace = '';

SET default_table_access_method = heap;

--
-- Name: counter; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.counter (
    value bigint NOT NULL
);


--
-- Name: effects; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.effects (
    value bigint NOT NULL
);


--
-- Name: zklock_fence; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.zklock_fence (
    path text NOT NULL COLLATE pg_catalog."C",
    ensemble bytea NOT NULL,
    token bytea NOT NULL,
    attempt bytea NOT NULL,
    writer bytea NOT NULL,
    updated_at timestamp with time zone DEFAULT now() NOT NULL
)
WITH (fillfactor='50');


--
-- Name: zklock_once; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.zklock_once (
    template text NOT NULL COLLATE pg_catalog."C",
    once_key text NOT NULL COLLATE pg_catalog."C",
    function_name text NOT NULL,
    parameters text,
    path text NOT NULL,
    answer text,
    created_at timestamp with time zone DEFAULT now() NOT NULL,
    expires_at timestamp with time zone
);


--
-- Data for Name: counter; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.counter VALUES (11);


--
-- Data for Name: effects; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.effects VALUES (13);


--
-- Data for Name: zklock_fence; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.zklock_fence VALUES ('floor:owner', '\x7a6b6c6f636b3a206f776e6572207631', '\xffffffffffffffffffffffffffff', '\x', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '2027-01-09 11:50:03.627183+00');
INSERT INTO public.zklock_fence VALUES ('floor:list:a410169a3c0d4d6ea6e68f5b4ca75597', '\x7a6b6c6f636b3a206f776e6572207631', '\xffffffffffffffffffffffffffff', '\x26315ce1e9356d671a112ad44afb5efc', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '2027-01-09 11:50:03.627183+00');
INSERT INTO public.zklock_fence VALUES ('floor:owner:a410169a3c0d4d6ea6e68f5b4ca75597/shop', '\x7a6b6c6f636b3a206f776e6572207631', '\xffffffffffffffffffffffffffff', '\x', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '2027-01-09 11:50:03.628115+00');
INSERT INTO public.zklock_fence VALUES ('floor:a410169a3c0d4d6ea6e68f5b4ca75597', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x', '\x', '\x', '2027-01-09 11:50:03.628362+00');
INSERT INTO public.zklock_fence VALUES ('/shop/accounts/1', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x0000000000000023000000000000', '\x5d21dc604c98457cb9ace1c76f894175', '\xdc0164321fa84875a84a32a4d5541ff2', '2027-01-09 11:50:03.646667+00');
INSERT INTO public.zklock_fence VALUES ('/shop/orders/1', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x0000000000000027000000000000', '\x5d21dc604c98457cb9ace1c76f894176', '\xf232d25a7dbf47cebb01144d40dc4290', '2027-01-09 11:50:03.67882+00');
INSERT INTO public.zklock_fence VALUES ('/shop/tenants/1', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x000000000000002b000000000000', '\x5d21dc604c98457cb9ace1c76f894177', '\xe887175320b44025ba2fb91a6faf6ae6', '2027-01-09 11:50:03.70412+00');
INSERT INTO public.zklock_fence VALUES ('/shop/fees', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x000000000000002d000000000000', '\x5d21dc604c98457cb9ace1c76f894178', '\x8fc64313869b41bf8456e9e3d983c394', '2027-01-09 11:50:03.746691+00');
INSERT INTO public.zklock_fence VALUES ('/shop/payees/1', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x0000000000000030000000000000', '\x5d21dc604c98457cb9ace1c76f894179', '\x8fc64313869b41bf8456e9e3d983c394', '2027-01-09 11:50:03.746691+00');
INSERT INTO public.zklock_fence VALUES ('/shop/payers/2', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x0000000000000033000000000000', '\x5d21dc604c98457cb9ace1c76f89417a', '\x8fc64313869b41bf8456e9e3d983c394', '2027-01-09 11:50:03.746691+00');
INSERT INTO public.zklock_fence VALUES ('/shop/items/1-00000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x0000000000000037000000000000', '\x5d21dc604c98457cb9ace1c76f89417b', '\xb909b34f0b924b1897eeccc21bf79d10', '2027-01-09 11:50:03.79972+00');
INSERT INTO public.zklock_fence VALUES ('/shop/items/1-00000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000001', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x0000000000000038000000000000', '\x5d21dc604c98457cb9ace1c76f89417c', '\xb909b34f0b924b1897eeccc21bf79d10', '2027-01-09 11:50:03.79972+00');
INSERT INTO public.zklock_fence VALUES ('/shop/items/1-00000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000002', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x0000000000000039000000000000', '\x5d21dc604c98457cb9ace1c76f89417d', '\xb909b34f0b924b1897eeccc21bf79d10', '2027-01-09 11:50:03.79972+00');
INSERT INTO public.zklock_fence VALUES ('/shop/items/1-00000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000003', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x000000000000003a000000000000', '\x5d21dc604c98457cb9ace1c76f89417e', '\xb909b34f0b924b1897eeccc21bf79d10', '2027-01-09 11:50:03.79972+00');
INSERT INTO public.zklock_fence VALUES ('/shop/items/1-00000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000004', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x000000000000003b000000000000', '\x5d21dc604c98457cb9ace1c76f89417f', '\xb909b34f0b924b1897eeccc21bf79d10', '2027-01-09 11:50:03.79972+00');
INSERT INTO public.zklock_fence VALUES ('/shop/long', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x000000000000003d000000000000', '\x5d21dc604c98457cb9ace1c76f894180', '\xaabac020dc244b87b08f708055f8d394', '2027-01-09 11:50:03.814505+00');
INSERT INTO public.zklock_fence VALUES ('/shop/named', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x000000000000003f000000000000', '\x5d21dc604c98457cb9ace1c76f894181', '\x80b066edd85f45918184effad0d463be', '2027-01-09 11:50:03.828723+00');
INSERT INTO public.zklock_fence VALUES ('/shop/json', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x0000000000000041000000000000', '\x5d21dc604c98457cb9ace1c76f894182', '\x04f0b212bd514ac8a14ed71cf70aa76c', '2027-01-09 11:50:03.841534+00');
INSERT INTO public.zklock_fence VALUES ('/shop/cards', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x0000000000000043000000000000', '\x5d21dc604c98457cb9ace1c76f894183', '\xbf0aff3b32b14631937d013844224cc5', '2027-01-09 11:50:03.85123+00');
INSERT INTO public.zklock_fence VALUES ('/shop/responses', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x0000000000000045000000000000', '\x5d21dc604c98457cb9ace1c76f894184', '\x7869847d6baf4c6bba927f323f9c5996', '2027-01-09 11:50:03.860935+00');
INSERT INTO public.zklock_fence VALUES ('/shop/until', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x0000000000000047000000000000', '\x5d21dc604c98457cb9ace1c76f894185', '\x5d21dc604c98457cb9ace1c76f894185', '2027-01-09 11:50:03.868506+00');
INSERT INTO public.zklock_fence VALUES ('/shop/built', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x0000000000000049000000000000', '\x5d21dc604c98457cb9ace1c76f894186', '\x48ee293b5cd542598984478cd3646e1e', '2027-01-09 11:50:03.936968+00');
INSERT INTO public.zklock_fence VALUES ('/shop/unscoped', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x000000000000004b000000000000', '\x5d21dc604c98457cb9ace1c76f894187', '\x98bbbb4ef5f74474be7ba7b471c643da', '2027-01-09 11:50:03.954307+00');
INSERT INTO public.zklock_fence VALUES ('/shop/payments/first', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x0000000000000061000000000000', '\x5d21dc604c98457ca92aa2eaa5ab8727', '\xde0e66b57c844fb8b7371a8f0f8f76a4', '2027-01-09 11:50:04.158689+00');
INSERT INTO public.zklock_fence VALUES ('/shop/counted/kept', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '\x0000000000000065000000000000', '\x5d21dc604c98457ca92aa2eaa5ab8728', '\x083c54af463247fa85a9b0662d7bf85a', '2027-01-09 11:50:04.190176+00');
INSERT INTO public.zklock_fence VALUES ('floor:owner:a410169a3c0d4d6ea6e68f5b4ca75597/mail', '\x7a6b6c6f636b3a206f776e6572207631', '\xffffffffffffffffffffffffffff', '\x6164646564', '\xa410169a3c0d4d6ea6e68f5b4ca75597', '2027-01-09 11:50:04.313971+00');


--
-- Data for Name: zklock_once; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.zklock_once VALUES ('/accounts/{}', '1 key\ 1\\é', 'side_by_side::once::old::_::template', 'sha256:keyed:8100d436c68454723b03e9e34aa3a4c8d89414e5c336d0f922a91498458e88fa', '/accounts/1', '1', '2027-01-09 11:50:03.646667+00', NULL);
INSERT INTO public.zklock_once VALUES ('/orders/1', '', 'side_by_side::once::old::_::no_key', NULL, '/orders/1', 'null', '2027-01-09 11:50:03.67882+00', NULL);
INSERT INTO public.zklock_once VALUES ('/tenants/1', 'key 1\é', 'side_by_side::once::old::_::path_expression', NULL, '/tenants/1', '3', '2027-01-09 11:50:03.70412+00', NULL);
INSERT INTO public.zklock_once VALUES ('/payees/{}//payers/{}', '2 key\ 1\\é', 'side_by_side::once::old::_::list', NULL, '/fees//payees/1//payers/2', '4', '2027-01-09 11:50:03.746691+00', NULL);
INSERT INTO public.zklock_once VALUES ('sha256:d8edf08bb1a7782f87e710b5df33820c432c35a3557e9825f3a52be260a0b023', '', 'side_by_side::once::old::_::long_list', NULL, 'sha256:d8edf08bb1a7782f87e710b5df33820c432c35a3557e9825f3a52be260a0b023', '5', '2027-01-09 11:50:03.79972+00', NULL);
INSERT INTO public.zklock_once VALUES ('/long', 'sha256:e6ffe85ab6dcbe38813339a941fe63e9010a05c5f859241324ef40ef6685dde3', 'side_by_side::once::old::_::long_key', 'sha256:keyed:81d09bd84bc7f545a90fef147711ba8fee6f3eca26f75c6e773b5c48b83c08d8', '/long', '6', '2027-01-09 11:50:03.814505+00', NULL);
INSERT INTO public.zklock_once VALUES ('/named', 'key 1\é', 'shop::refund', NULL, '/named', '7', '2027-01-09 11:50:03.828723+00', '2126-12-16 11:50:03.832034+00');
INSERT INTO public.zklock_once VALUES ('/json', 'key 1\é', 'side_by_side::once::old::_::same_as_json', 'sha256:keyed:5db68182ee88370f13759cf5b99f77fbff784560e189937d021c29bcda518a82', '/json', '8', '2027-01-09 11:50:03.841534+00', NULL);
INSERT INTO public.zklock_once VALUES ('/cards', 'key 1\é', 'side_by_side::once::old::_::committed_error', NULL, '/cards', 'Err:{"Declined":{"effect":9}}', '2027-01-09 11:50:03.85123+00', NULL);
INSERT INTO public.zklock_once VALUES ('/responses', 'key 1\é', 'side_by_side::once::old::_::response', NULL, '/responses', '[201,{"effect":10}]', '2027-01-09 11:50:03.860935+00', NULL);
INSERT INTO public.zklock_once VALUES ('/until', 'key 1\é', 'side_by_side::once::old::_::until_commit', 'sha256:keyed:f327c5b6bcc6c60f5ef09c67010b8278ec54a263dc5267d18c611de237d94b35', '/until', '11', '2027-01-09 11:50:03.868506+00', NULL);
INSERT INTO public.zklock_once VALUES ('built', 'key 1\é', 'built', 'sha256:keyed:f327c5b6bcc6c60f5ef09c67010b8278ec54a263dc5267d18c611de237d94b35', '/built', '12', '2027-01-09 11:50:03.936968+00', NULL);
INSERT INTO public.zklock_once VALUES ('unscoped', 'key 1\é', 'unscoped', 'sha256:keyed:f327c5b6bcc6c60f5ef09c67010b8278ec54a263dc5267d18c611de237d94b35', '/unscoped', '13', '2027-01-09 11:50:03.954307+00', NULL);
INSERT INTO public.zklock_once VALUES ('/payments/{}', 'first', 'side_by_side::every_store::service::_::pay', 'sha256:keyed:6df9894e02e5a3ba35756ca0b1a59963bdb358c4ea88fd145b0f7340c08225df', '/payments/first', '10', '2027-01-09 11:50:04.158689+00', NULL);


--
-- Name: zklock_fence zklock_fence_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.zklock_fence
    ADD CONSTRAINT zklock_fence_pkey PRIMARY KEY (path);


--
-- Name: zklock_once zklock_once_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.zklock_once
    ADD CONSTRAINT zklock_once_pkey PRIMARY KEY (template, once_key);


--
-- Name: zklock_once_expires_at; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX zklock_once_expires_at ON public.zklock_once USING btree (expires_at) WHERE (expires_at IS NOT NULL);


--
-- PostgreSQL database dump complete
--


