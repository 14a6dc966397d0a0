-- The state that a call must not leave changed on a connection, as words of the form name=value.
SELECT CONCAT(
    'autocommit=', @@autocommit,
    ' innodb_lock_wait_timeout=', @@innodb_lock_wait_timeout,
    ' lock_wait_timeout=', @@lock_wait_timeout,
    ' named_locks=', RELEASE_ALL_LOCKS(),
    ' net_read_timeout=', @@net_read_timeout,
    ' sql_mode=', @@sql_mode,
    ' sql_select_limit=', @@sql_select_limit,
    ' wait_timeout=', @@wait_timeout,
    /*M!
    ' idle_transaction_timeout=', @@idle_transaction_timeout,
    ' in_transaction=', @@in_transaction,
    ' isolation=', @@tx_isolation,
    ' read_only=', @@tx_read_only,
    ' statement_timeout=', @@max_statement_time
    */
    /*!80016
    ' in_transaction=', (
        SELECT COUNT(*) FROM performance_schema.events_transactions_current
        WHERE thread_id = PS_CURRENT_THREAD_ID() AND state = 'ACTIVE' AND autocommit = 'NO'
    ),
    ' isolation=', @@transaction_isolation,
    ' read_only=', @@transaction_read_only,
    ' statement_timeout=', @@max_execution_time
    */
)
