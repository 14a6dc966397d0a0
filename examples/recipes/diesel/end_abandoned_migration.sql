-- Ends the idle connection that holds the advisory lock of migration.rs. Run this only if its host is gone.
SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_stat_activity USING (pid)
WHERE locktype = 'advisory' AND objid = 7001 AND datname = current_database() AND state LIKE 'idle%';
