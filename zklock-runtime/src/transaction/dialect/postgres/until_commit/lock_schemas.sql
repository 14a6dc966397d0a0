-- Lists the schemas that may have the transaction's lock tables. $1 is the name `zklock_server`. If that table is on the
-- search path, it hides the others from zklock's function.
SELECT coalesce(json_agg(quote_ident(nspname)), '[]')::text AS value
FROM pg_class server
JOIN pg_namespace ON pg_namespace.oid = server.relnamespace
JOIN pg_class sessions ON sessions.relnamespace = server.relnamespace AND sessions.relname = 'zklock_session'
WHERE server.relname = $1::text
    AND server.oid = coalesce(to_regclass($1::text), server.oid)
    AND has_schema_privilege(pg_namespace.oid, 'USAGE')
    AND has_table_privilege(server.oid, 'SELECT')
    AND has_table_privilege(sessions.oid, 'SELECT')
