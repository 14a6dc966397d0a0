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


SET default_tablespace = '';

SET default_table_access_method = heap;

--
-- Name: counter; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.counter (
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
-- Name: zklock_line; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.zklock_line (
    path text NOT NULL COLLATE pg_catalog."C",
    ticket bigint NOT NULL,
    session uuid NOT NULL,
    place bigint NOT NULL,
    kind bigint DEFAULT 0 NOT NULL,
    function text NOT NULL,
    since timestamp with time zone DEFAULT now() NOT NULL
);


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
-- Name: zklock_permits; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.zklock_permits (
    path text NOT NULL COLLATE pg_catalog."C",
    permits bigint NOT NULL
);


--
-- Name: zklock_run; Type: TABLE; Schema: public; Owner: -
--

CREATE UNLOGGED TABLE public.zklock_run (
    run bigint NOT NULL,
    started bigint NOT NULL
);


--
-- Name: zklock_server; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.zklock_server (
    only_row boolean DEFAULT true NOT NULL,
    ensemble uuid NOT NULL,
    run bigint NOT NULL,
    CONSTRAINT zklock_server_only_row_check CHECK (only_row)
);


--
-- Name: zklock_session; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.zklock_session (
    id uuid NOT NULL,
    beat bigint NOT NULL,
    lease bigint NOT NULL,
    identity text NOT NULL
)
WITH (fillfactor='30');


--
-- Name: zklock_ticket; Type: SEQUENCE; Schema: public; Owner: -
--

CREATE SEQUENCE public.zklock_ticket
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;


--
-- Data for Name: counter; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.counter VALUES (11);


--
-- Data for Name: zklock_fence; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.zklock_fence VALUES ('floor:37671ebfcc8a46d9b18fc5f956a85fb2', '\x37671ebfcc8a46d9b18fc5f956a85fb2', '\x', '\x', '\x', '2027-01-01 23:32:18.372859+00');
INSERT INTO public.zklock_fence VALUES ('/payments/first', '\x37671ebfcc8a46d9b18fc5f956a85fb2', '\x6b38378200000000000300000000', '\x644b06b45a094b299989b613a0438dad', '\x05e48ec991e54c57be2086f6303aabd3', '2027-01-01 23:32:18.488959+00');
INSERT INTO public.zklock_fence VALUES ('/counted/kept', '\x37671ebfcc8a46d9b18fc5f956a85fb2', '\x6b38378200000000000400000000', '\xe619a3a24fb646ffa71274dcdc2ee460', '\xdc3059657ac340f2b09f2ad948975cf3', '2027-01-01 23:32:18.526829+00');


--
-- Data for Name: zklock_line; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: zklock_once; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.zklock_once VALUES ('/payments/{}', 'first', 'side_by_side::every_store::service::_::pay', '10', '/payments/first', '10', '2027-01-01 23:32:18.488959+00', NULL);


--
-- Data for Name: zklock_permits; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.zklock_permits VALUES ('/permits', 2);


--
-- Data for Name: zklock_run; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.zklock_run VALUES (1798846338, 1798846338025143);
INSERT INTO public.zklock_run VALUES (-1798846338, -5983070839354574713);


--
-- Data for Name: zklock_server; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.zklock_server VALUES (true, '37671ebf-cc8a-46d9-b18f-c5f956a85fb2', 1798846338);


--
-- Data for Name: zklock_session; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Name: zklock_ticket; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.zklock_ticket', 6, true);


--
-- Name: zklock_fence zklock_fence_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.zklock_fence
    ADD CONSTRAINT zklock_fence_pkey PRIMARY KEY (path);


--
-- Name: zklock_line zklock_line_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.zklock_line
    ADD CONSTRAINT zklock_line_pkey PRIMARY KEY (path, ticket);


--
-- Name: zklock_line zklock_line_session_place_key; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.zklock_line
    ADD CONSTRAINT zklock_line_session_place_key UNIQUE (session, place);


--
-- Name: zklock_once zklock_once_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.zklock_once
    ADD CONSTRAINT zklock_once_pkey PRIMARY KEY (template, once_key);


--
-- Name: zklock_permits zklock_permits_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.zklock_permits
    ADD CONSTRAINT zklock_permits_pkey PRIMARY KEY (path);


--
-- Name: zklock_run zklock_run_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.zklock_run
    ADD CONSTRAINT zklock_run_pkey PRIMARY KEY (run);


--
-- Name: zklock_server zklock_server_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.zklock_server
    ADD CONSTRAINT zklock_server_pkey PRIMARY KEY (only_row);


--
-- Name: zklock_session zklock_session_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.zklock_session
    ADD CONSTRAINT zklock_session_pkey PRIMARY KEY (id);


--
-- Name: zklock_once_expires_at; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX zklock_once_expires_at ON public.zklock_once USING btree (expires_at) WHERE (expires_at IS NOT NULL);


--
-- Name: zklock_line zklock_line_session_fkey; Type: FK CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.zklock_line
    ADD CONSTRAINT zklock_line_session_fkey FOREIGN KEY (session) REFERENCES public.zklock_session(id) ON DELETE CASCADE;


--
-- PostgreSQL database dump complete
--


