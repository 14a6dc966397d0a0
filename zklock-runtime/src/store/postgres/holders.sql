SELECT
    (held.classid::int8 << 32) | held.objid::int8 AS key,
    held.pid,
    held.virtualtransaction,
    coalesce(
        (SELECT s.identity FROM zklock_session s
         WHERE s.id BETWEEN rpad(label[1], 32, '0')::uuid AND rpad(label[1], 32, 'f')::uuid LIMIT 1),
        label[3],
        nullif(activity.application_name, ''),
        'process ' || held.pid::text
    ) AS identity,
    label[4] AS function,
    activity.xact_start AS since,
    lpad(to_hex(held.classid::int8 >> 16), 4, '0') = label[2] AS is_path
FROM pg_locks held
LEFT JOIN LATERAL pg_stat_get_activity(held.pid) activity ON true
LEFT JOIN LATERAL regexp_match(activity.application_name, '^zk:([0-9a-f]{8}) #([0-9a-f]{4}) (.*) ([^ ]*)') label ON true
WHERE held.locktype = 'advisory' AND held.objsubid = 1 AND held.mode = 'ExclusiveLock' AND held.granted
    -- A transaction with a label that has not written its fence row is still waiting or checking.
    AND (label IS NULL OR activity.backend_xid IS NOT NULL)
    AND held.pid <> pg_backend_pid()
    AND held.database = (SELECT oid FROM pg_database WHERE datname = current_database())
