SELECT stalled.pid, stalled.application_name FROM stalled
WHERE EXISTS (
    SELECT FROM dead
    JOIN zklock_line l ON l.session = dead.id
    LEFT JOIN zklock_fence f ON f.path = l.path
    WHERE NOT EXISTS (SELECT FROM zklock_line a WHERE a.path = l.path AND a.ticket < l.ticket)
        AND EXISTS (
            SELECT FROM pg_locks WHERE pid = stalled.pid AND granted AND (
                transactionid::text = f.xmax::text
                -- A row that the transaction has created is not visible yet. An advisory lock stands for it.
                OR locktype = 'advisory' AND (classid::int8 << 32) | objid::int8
                    = hashtextextended(l.path, 'zklock_fence'::regclass::oid::int8)
            )
        )
        AND NOT EXISTS (
            SELECT FROM pg_locks WHERE pid = stalled.pid AND locktype = 'advisory'
                AND (classid::int8 << 32) | objid::int8
                    = ('x' || encode(substr(sha256(convert_to('zklock' || l.path, 'UTF8')), 9, 8), 'hex'))::bit(64)::int8
        )
)
