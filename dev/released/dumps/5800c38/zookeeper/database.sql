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
-- Data for Name: zklock_fence; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.zklock_fence VALUES ('floor:df1e15c81bca4033876ffec2604bce4d', '\xdf1e15c81bca4033876ffec2604bce4d', '\x', '\x', '\x', '2027-01-01 23:32:18.550725+00');
INSERT INTO public.zklock_fence VALUES ('/shop/payments/first', '\xdf1e15c81bca4033876ffec2604bce4d', '\x0000000000000007000000000000', '\xc10987b6cd3049eeb3662dae2a499f1a', '\x20018de52bc44b28a5fda33542e19b85', '2027-01-01 23:32:18.565994+00');
INSERT INTO public.zklock_fence VALUES ('/shop/counted/kept', '\xdf1e15c81bca4033876ffec2604bce4d', '\x000000000000000b000000000000', '\xc10987b6cd3049eeb3662dae2a499f1c', '\xabf88493891a4b9ab83a7e2bfc062bc0', '2027-01-01 23:32:18.599803+00');


--
-- Data for Name: zklock_once; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.zklock_once VALUES ('/payments/{}', 'first', 'side_by_side::every_store::service::_::pay', '10', '/payments/first', '10', '2027-01-01 23:32:18.565994+00', NULL);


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


