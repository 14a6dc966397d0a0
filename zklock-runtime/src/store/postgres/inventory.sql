SELECT
    (array_agg(c.relnamespace::regnamespace::text ORDER BY nth) FILTER (WHERE c.oid IS NOT NULL AND nth <= 6))[1] AS schema,
    coalesce(array_agg(name) FILTER (WHERE c.oid IS NULL AND nth <= 6), '{}') AS missing,
    bool_or(is_essential) IS NOT TRUE AS may_lock,
    CASE WHEN bool_or(denied IS NOT NULL AND nth <= 6) THEN
        string_agg('GRANT ' || denied || format(' ON %s.%s TO %I;', c.relnamespace::regnamespace, name, current_user), chr(10) ORDER BY nth)
        || chr(10) || '-- These statements grant this role '
        || string_agg(denied || ' on ' || name, '; ' ORDER BY name = 'zklock_line', nth)
    END AS grants,
    (SELECT string_agg(command, ' or ') FROM (VALUES ('SELECT', 'r'), ('UPDATE', 'w'), ('DELETE', 'd')) v(command, letter)
        WHERE row_security_active(to_regclass('zklock_line')::oid) AND NOT EXISTS (
            SELECT FROM pg_policy, unnest(polroles) grantee
            WHERE polrelid = to_regclass('zklock_line') AND polpermissive AND polcmd::text IN ('*', letter)
                AND CASE WHEN grantee = 0 THEN true ELSE pg_has_role(grantee, 'USAGE') END
        )
    ) AS without_policy,
    coalesce(has_schema_privilege(current_schema(), 'CREATE'), false) AS may_create,
    quote_ident(current_schema()) AS first_schema,
    current_setting('search_path') AS search_path,
    coalesce(
        has_function_privilege(to_regprocedure('pg_notify(text, text)'), 'EXECUTE')
        AND has_function_privilege(to_regprocedure('pg_notification_queue_usage()'), 'EXECUTE'), false
    ) AS may_notify,
    EXISTS (SELECT FROM pg_index WHERE indrelid = to_regclass('zklock_server')) AS has_index,
    (SELECT string_agg(relnamespace::regnamespace::text, ', ') FROM (
        SELECT relnamespace FROM pg_class
        WHERE relname = 'zklock_server' AND relpersistence <> 't' AND oid IS DISTINCT FROM to_regclass('zklock_server') LIMIT 10
    ) other) AS other_schemas,
    (SELECT min(extname::text) FROM pg_extension WHERE extname IN ('bdr', 'pgactive', 'spock')) AS cluster_extension,
    current_setting('ssl', true) IS NOT DISTINCT FROM 'on' AS offers_tls,
    pg_is_in_recovery() AS is_standby,
    current_setting('default_transaction_read_only') = 'on' AS is_read_only_by_default,
    current_setting('transaction_timeout', true) IS NOT NULL AS has_transaction_timeout
-- A role is refused if it lacks a privilege on the six lock tables. The advice also covers the other two tables.
-- Without the essential privileges, the role could not even acquire and release a mutex.
FROM (VALUES
    (1, 'zklock_server', '{SELECT, INSERT, UPDATE}'::text[], '{}'::text[]),
    (2, 'zklock_run', '{SELECT, INSERT, DELETE}', '{}'),
    (3, 'zklock_session', '{SELECT, INSERT, UPDATE, DELETE}', '{}'),
    (4, 'zklock_line', '{SELECT, INSERT, UPDATE, DELETE}', '{}'),
    (5, 'zklock_ticket', '{USAGE}', '{}'),
    (6, 'zklock_permits', '{}', '{SELECT, INSERT, UPDATE, DELETE}'),
    (7, 'zklock_fence', '{}', '{SELECT, INSERT, UPDATE, DELETE}'),
    (8, 'zklock_once', '{}', '{SELECT, INSERT, UPDATE, DELETE}')
) needed(nth, name, essential, further)
LEFT JOIN pg_class c ON c.oid = to_regclass(name)
CROSS JOIN LATERAL (
    SELECT string_agg(privilege, ', ') AS denied, bool_or(privilege = ANY (essential)) AS is_essential
    FROM unnest(essential || further) privilege
    WHERE NOT CASE privilege
        WHEN 'USAGE' THEN has_sequence_privilege(c.oid, 'USAGE, UPDATE')
        WHEN 'DELETE' THEN has_table_privilege(c.oid, 'DELETE')
        ELSE has_any_column_privilege(c.oid, privilege)
    END
) checked
