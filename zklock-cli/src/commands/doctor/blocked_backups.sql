-- Each role that can read all of the application's tables, the objects of zklock that it cannot read, and whether
-- it has no login, writes or only reads.
-- The tables of an extension do not count, because every role can read some of them.
WITH objects AS (
    SELECT class.oid, relkind, format('%I.%I', nspname, relname) AS name, relname ~ '^zklock_' AS is_ours
    FROM pg_class class JOIN pg_namespace namespace ON namespace.oid = relnamespace
    WHERE relkind IN ('r', 'p', 'S') AND nspname !~ '^pg_' AND nspname <> 'information_schema'
        AND class.oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e')
), readers AS (
    SELECT oid, rolname, rolcanlogin FROM pg_roles
    WHERE rolname !~ '^pg_' AND EXISTS (SELECT FROM objects WHERE NOT is_ours AND relkind <> 'S') AND NOT EXISTS (
        SELECT FROM objects
        WHERE NOT is_ours AND relkind <> 'S' AND NOT has_table_privilege(pg_roles.oid, objects.oid, 'SELECT')
    )
)
SELECT quote_ident(rolname), string_agg(name, ', ' ORDER BY name), CASE
    WHEN NOT rolcanlogin THEN 'no login'
    WHEN EXISTS (SELECT FROM objects WHERE has_table_privilege(readers.oid, objects.oid, 'INSERT')) THEN 'write'
    ELSE 'read'
END
FROM readers JOIN objects ours ON is_ours AND NOT has_table_privilege(readers.oid, ours.oid, 'SELECT')
GROUP BY readers.oid, rolname, rolcanlogin
ORDER BY rolname
