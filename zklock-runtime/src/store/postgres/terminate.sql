SELECT CASE
    WHEN EXISTS (
        SELECT FROM zklock_session s
        WHERE s.id BETWEEN rpad(label[1], 32, '0')::uuid AND rpad(label[1], 32, 'f')::uuid
    ) THEN false
    WHEN EXISTS (
        SELECT FROM pg_locks held
        WHERE held.pid = activity.pid AND held.relation = 'zklock_session'::regclass AND held.granted
    ) THEN pg_terminate_backend(activity.pid)
    ELSE false
END, activity.application_name
FROM pg_stat_get_activity(NULL) activity, regexp_match(activity.application_name, '^zk:([0-9a-f]{8}) ') label
WHERE label IS NOT NULL AND activity.wait_event_type = 'Client' AND activity.xact_start < now()
    AND activity.datid = (SELECT oid FROM pg_database WHERE datname = current_database())
