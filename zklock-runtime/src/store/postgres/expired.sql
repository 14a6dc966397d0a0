SELECT activity.pid, activity.application_name
FROM pg_stat_get_activity(NULL) activity, regexp_match(activity.application_name, '^zk:([0-9a-f]{8}) ') label
WHERE activity.datid = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND CASE
        WHEN label IS NULL OR EXISTS (
            SELECT FROM zklock_session s
            WHERE s.id BETWEEN rpad(label[1], 32, '0')::uuid AND rpad(label[1], 32, 'f')::uuid
        ) THEN false
        ELSE EXISTS (
            SELECT FROM pg_locks held
            WHERE held.pid = activity.pid AND held.relation = 'zklock_session'::regclass AND held.granted
        )
    END
