SELECT label[1] || ' in ' || label[2] AS value
FROM pg_stat_clear_snapshot() fresh, pg_locks held, pg_stat_get_activity(held.pid) activity,
    regexp_match(activity.application_name, '^zk.[0-9a-f]{8} #[0-9a-f]{4} (.*) ([^ ]*)') label
WHERE held.locktype = 'advisory' AND held.objsubid = 1 AND held.granted AND held.pid <> pg_backend_pid()
    AND (held.classid::int8 << 32) | held.objid::int8 = hashtextextended($1::text, to_regclass('zklock_fence')::oid::int8)
    AND held.database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND label IS NOT NULL
LIMIT 1
