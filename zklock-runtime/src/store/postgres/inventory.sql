SELECT
    (array_agg(c.relnamespace::regnamespace::text ORDER BY nth) FILTER (WHERE c.oid IS NOT NULL))[1] AS schema,
    coalesce(array_agg(name) FILTER (WHERE c.oid IS NULL), '{}') AS missing,
    string_agg(denied || ' on ' || name, '; ') AS denied,
    coalesce(has_schema_privilege(current_schema(), 'CREATE'), false) AS may_create,
    coalesce(has_table_privilege(to_regclass('zklock_session'), 'DELETE'), true) AS may_expire,
    EXISTS (SELECT FROM pg_index WHERE indrelid = to_regclass('zklock_server')) AS has_index,
    (SELECT string_agg(relnamespace::regnamespace::text, ', ') FROM (
        SELECT relnamespace FROM pg_class
        WHERE relname = 'zklock_server' AND oid <> to_regclass('zklock_server') LIMIT 10
    ) other) AS other_schemas,
    pg_is_in_recovery() AS is_standby,
    current_setting('default_transaction_read_only') = 'on' AS is_read_only_by_default,
    current_setting('transaction_timeout', true) IS NOT NULL AS has_transaction_timeout
FROM (VALUES
    (1, 'zklock_server', '{SELECT, INSERT, UPDATE}'::text[]),
    (2, 'zklock_run', '{SELECT, INSERT, DELETE}'),
    (3, 'zklock_session', '{SELECT, INSERT, UPDATE}'),
    (4, 'zklock_line', '{SELECT, INSERT, UPDATE, DELETE}'),
    (5, 'zklock_ticket', '{USAGE}'),
    (6, 'zklock_permits', '{}')
) needed(nth, name, privileges)
LEFT JOIN pg_class c ON c.oid = to_regclass(name)
CROSS JOIN LATERAL (
    SELECT string_agg(privilege, ', ') AS denied FROM unnest(privileges) privilege
    WHERE NOT CASE privilege
        WHEN 'USAGE' THEN has_sequence_privilege(c.oid, 'USAGE, UPDATE')
        WHEN 'DELETE' THEN has_table_privilege(c.oid, 'DELETE')
        ELSE has_any_column_privilege(c.oid, privilege)
    END
) checked
