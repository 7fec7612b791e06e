-- Queues the transactions that claim one key. If several transactions waited for the same row and
-- its insert were rolled back, all but one would be aborted as deadlock victims. Only one
-- transaction therefore waits for the row, and the others wait for this named lock. The wait is
-- limited because the server cannot detect deadlocks that involve named locks. MySQL and MariaDB
-- use different variables for the isolation level.
SELECT GET_LOCK({queue}, least(10, @@innodb_lock_wait_timeout)) AS is_next,
    coalesce(/*!80000 @@transaction_isolation, */ /*M!100000 @@tx_isolation, */ '') = 'READ-COMMITTED' AS reads_committed
