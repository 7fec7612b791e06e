-- If several transactions waited for the same row, its rollback would abort all but one as deadlock
-- victims. One therefore waits for the row, and the others wait for this named lock. The wait is
-- limited because the server cannot detect deadlocks that involve named locks. MySQL and MariaDB
-- use different variables for the isolation level.
SELECT GET_LOCK({queue}, least(10, @@innodb_lock_wait_timeout)) AS is_next,
    coalesce(/*!80000 @@transaction_isolation, */ /*M!100000 @@tx_isolation, */ '') = 'READ-COMMITTED' AS reads_committed
