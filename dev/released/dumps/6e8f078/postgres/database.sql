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
-- Data for Name: counter; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.counter VALUES (5);


--
-- Data for Name: zklock_fence; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.zklock_fence VALUES ('floor:68a7e68868924a9f94601035499d252c', '\x68a7e68868924a9f94601035499d252c', '\x000000000000000c000000000000', '\x', '\x', '2027-01-01 23:32:20.381027+00');
INSERT INTO public.zklock_fence VALUES ('/postgres/yyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyy/counted/kept', '\x68a7e68868924a9f94601035499d252c', '\x000000000000000e000000000000', '\xa18a141482c8477e9377cefdc3b47fee', '\xa1b03b0cd2a54d78a629202c8a7c3f53', '2027-01-01 23:32:20.407999+00');
INSERT INTO public.zklock_fence VALUES ('sha256:74c31c5ebe0ad0524824159dd743230c963c3ffbe1ec387ad4715c0d359230d8', '\x68a7e68868924a9f94601035499d252c', '\x0000000000000010000000000000', '\xa18a141482c8477e9377cefdc3b47fef', '\x162c073046ad4171be4a68d6c041bfa3', '2027-01-01 23:32:20.422274+00');


--
-- Name: zklock_fence zklock_fence_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.zklock_fence
    ADD CONSTRAINT zklock_fence_pkey PRIMARY KEY (path);


--
-- PostgreSQL database dump complete
--


