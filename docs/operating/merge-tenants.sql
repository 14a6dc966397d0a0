-- Moves the `once` keys and the job records of all tenants' schemas into `public`, on PostgreSQL, and drops zklock's
-- tables in those schemas.
--
-- Every key and the path of every job must contain the tenant. Otherwise one tenant gets the stored results of
-- another, and a job runs for only one tenant. A job whose path changes loses its record, and can run once more in its
-- current period.
--
-- ADMIN_URL is the database's URL with an administrator's login.
--
-- 1. List the schemas that have keys. They are in the note `once-records` of:
--        zklock doctor --url "$ADMIN_URL"
-- 2. Stop all services and jobs.
-- 3. Create the shared tables, and grant them to the service's role as docs/operating/checklist.md shows:
--        zklock schema postgres | psql "$ADMIN_URL"
-- 4. If you add the tenant to a path or a key in your code, follow convert-tenant-keys.sql. Otherwise the stored keys
--    lose their effect.
-- 5. Adjust the three patterns 'tenant\_%' below to the names of your schemas, and run this file outside a
--    transaction. If it is interrupted, run it again.
--        psql "$ADMIN_URL" --set ON_ERROR_STOP=1 --file merge-tenants.sql
-- 6. Remove zklock's tables from the migration for new tenants, and end every `search_path` with `public`.
-- 7. Start the services.
-- 8. Correct the payments of the keys that step 5 has printed, and then drop the copy of the old records:
--        psql "$ADMIN_URL" --command 'DROP TABLE public.once_keys_before_merge'

DO $$
DECLARE
    tenant name;
BEGIN
    CREATE TABLE IF NOT EXISTS public.once_keys_before_merge AS
    SELECT 'public'::name AS schema, * FROM public.zklock_once;

    FOR tenant IN SELECT schemaname FROM pg_tables WHERE tablename = 'zklock_once'
        AND schemaname LIKE 'tenant\_%' AND schemaname <> 'public'
    LOOP
        EXECUTE format('INSERT INTO public.once_keys_before_merge SELECT %L, * FROM %I.zklock_once', tenant, tenant);
        -- Of two records for one key, the one that expires later is kept.
        EXECUTE format($merge$
            INSERT INTO public.zklock_once AS kept SELECT * FROM %I.zklock_once
            ON CONFLICT (template, once_key) DO UPDATE
            SET (function_name, parameters, path, answer, created_at, expires_at) = (excluded.function_name,
                excluded.parameters, excluded.path, excluded.answer, excluded.created_at, excluded.expires_at)
            WHERE kept.expires_at < coalesce(excluded.expires_at, 'infinity')
        $merge$, tenant);
        EXECUTE format('DROP TABLE %I.zklock_once', tenant);
        -- One transaction cannot lock the tables of thousands of tenants.
        COMMIT;
    END LOOP;

    FOR tenant IN SELECT schemaname FROM pg_tables WHERE tablename = 'zklock_permits'
        AND schemaname LIKE 'tenant\_%' AND schemaname <> 'public'
    LOOP
        -- Of two records for one job, that of the later run is kept.
        EXECUTE format($merge$
            INSERT INTO public.zklock_permits AS kept SELECT * FROM %I.zklock_permits
            ON CONFLICT (path) DO UPDATE SET permits = excluded.permits
            WHERE kept.path LIKE 'job:%%' AND kept.permits < excluded.permits
        $merge$, tenant);
        EXECUTE format('DROP TABLE %I.zklock_permits', tenant);
        COMMIT;
    END LOOP;

    FOR tenant IN SELECT nspname FROM pg_namespace WHERE nspname LIKE 'tenant\_%' AND nspname <> 'public' LOOP
        EXECUTE format('DROP TABLE IF EXISTS %1$I.zklock_fence, %1$I.zklock_line, %1$I.zklock_session,
            %1$I.zklock_run, %1$I.zklock_server', tenant);
        EXECUTE format('DROP SEQUENCE IF EXISTS %I.zklock_ticket', tenant);
        COMMIT;
    END LOOP;
END $$;

-- These keys have run more than once. The list misses keys whose `keep` has passed.
SELECT template, once_key, array_agg(schema) AS schemas, array_agg(answer) AS results
FROM public.once_keys_before_merge GROUP BY template, once_key HAVING count(*) > 1;
