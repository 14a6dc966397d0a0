PRAGMA synchronous = FULL;
BEGIN IMMEDIATE;
INSERT INTO zklock_server (only_row, ensemble, run, ticket) VALUES (1, $1, 0, 0) ON CONFLICT DO NOTHING;
UPDATE zklock_server SET run = max(run + 1, $2 + 1, CAST(strftime('%s', 'now') AS integer));
SELECT ensemble, run FROM zklock_server;
COMMIT;
PRAGMA synchronous = NORMAL
