-- If several transactions waited for the same row, its rollback would end all but one as a deadlock. So one waits for the row, and the
-- others for that one. Only for a while, since the server finds no deadlock that such a lock is a part of.
-- Each server knows one of the two names of the isolation level.
SELECT GET_LOCK({queue}, least(10, @@innodb_lock_wait_timeout)) AS is_next,
    coalesce(/*!80000 @@transaction_isolation, */ /*M!100000 @@tx_isolation, */ '') = 'READ-COMMITTED' AS reads_committed
