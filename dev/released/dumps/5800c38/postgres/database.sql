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

INSERT INTO public.zklock_fence VALUES ('floor:a6e1197ab8014b3088b413295462f3bc', '\xa6e1197ab8014b3088b413295462f3bc', '\x', '\x', '\x', '2027-01-01 23:32:19.799213+00');
INSERT INTO public.zklock_fence VALUES ('/payments/first', '\xa6e1197ab8014b3088b413295462f3bc', '\x6b38378400000000000200000000', '\xc10987b6cd3049eeb3662dae2a499f21', '\x4dd374efbf9148caaaef081a41ea91a7', '2027-01-01 23:32:19.833225+00');
INSERT INTO public.zklock_fence VALUES ('/counted/kept', '\xa6e1197ab8014b3088b413295462f3bc', '\x6b38378400000000000300000000', '\x8a178e068ea14b2abae0566c8893fad5', '\xa7344ced3e454d6bb2d28a4b25bd553f', '2027-01-01 23:32:19.853752+00');


--
-- Data for Name: zklock_line; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: zklock_once; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.zklock_once VALUES ('/payments/{}', 'first', 'side_by_side::every_store::service::_::pay', '10', '/payments/first', '10', '2027-01-01 23:32:19.833225+00', NULL);


--
-- Data for Name: zklock_permits; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.zklock_permits VALUES ('/permits', 2);


--
-- Data for Name: zklock_run; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.zklock_run VALUES (1798846340, 1798846338025143);


--
-- Data for Name: zklock_server; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.zklock_server VALUES (true, 'a6e1197a-b801-4b30-88b4-13295462f3bc', 1798846340);


--
-- Data for Name: zklock_session; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Name: zklock_ticket; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.zklock_ticket', 5, true);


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


