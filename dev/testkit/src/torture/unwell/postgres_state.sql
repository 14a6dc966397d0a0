-- The state that a call must not leave changed on a connection, as words of the form name=value.
SELECT concat(
    string_agg(name || '=' || replace(current_setting(name), ' ', '_'), ' '),
    ' in_transaction=', now() <> statement_timestamp(),
    ' advisory_locks=', (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid())
)
FROM unnest(ARRAY[
    'application_name', 'client_connection_check_interval', 'enable_seqscan',
    'idle_in_transaction_session_timeout', 'lock_timeout', 'role', 'search_path', 'statement_timeout',
    'synchronous_commit', 'tcp_user_timeout', 'transaction_isolation', 'transaction_read_only'
]) name
