-- Claims a key, checking the cases in the same order as `rules::decide_claim`. `claim.sql`
-- describes the result. As a procedure, it can read first and write only if necessary, so a replay
-- is one read and a lost race needs no further round trip.
--
-- In a caller's transaction it locks before it reads, except at READ COMMITTED. At the other levels
-- the first plain read fixes the snapshot, which must include commits made while this claim waits.
--
-- Databases store the text below, including its comments. Any change to it needs a new revision.
CREATE PROCEDURE onceflight_claim(
    my_id binary(16), my_scope varbinary(1024), my_key longblob, my_fingerprint longblob, my_token binary(16),
    lease bigint, keep_for bigint, take_over boolean, watch boolean, following bigint, till bigint
) MODIFIES SQL DATA SQL SECURITY INVOKER COMMENT '{revision}'
BEGIN /* $onceflight$ */
    -- Each expression and each comparison of texts costs in every call anew. So a verdict is a number (NULL: there is no record), and a
    -- key without a record has an INSERT of its own.
    DECLARE verdict, found_state, found_attempt, found_status int;
    DECLARE found_epoch, found_lease, found_expiry, this_moment, known bigint;
    DECLARE is_successor, is_watched, reads_current, locks_first, is_next boolean DEFAULT false;
    DECLARE queue varchar(64);
    DECLARE found_checkpoint, found_body longblob;
    DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN
        IF is_next THEN
            DO RELEASE_LOCK(queue);
        END IF;
        RESIGNAL;
    END;
    IF till = 0 THEN
        -- Each server knows one of the two names.
        SET till = NULL,
            locks_first = coalesce(/*!80000 @@transaction_isolation, */ /*M!100000 @@tx_isolation, */ '') <> 'READ-COMMITTED';
    END IF;
    turns: LOOP
        SET this_moment = {now};
        IF this_moment >= till THEN
            LEAVE turns;
        END IF;
        IF reads_current THEN
            -- Who replays a response in a transaction waits for no other one that does.
            {look} LOCK IN SHARE MODE;
        ELSEIF NOT locks_first THEN
            {look};
        END IF;

        IF coalesce(verdict, 0) <= 2 THEN
            -- It stops no users with SUPER. After a switchover, they would lead here and at the new primary.
            IF concat(@@global.read_only) NOT IN ('0', 'OFF') THEN
                SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1290, MESSAGE_TEXT = 'The server is running with the read_only option';
            END IF;
            -- The row is there for others only if its caller still waits once all locks are held.
            IF till IS NOT NULL THEN
                START TRANSACTION;
            ELSEIF queue IS NULL THEN
                -- If several transactions waited for the same row, its rollback would end all but one as a deadlock. So one waits for the
                -- row, and the others for that one. Only for a while, since the server finds no deadlock that such a lock is a part of.
                -- Where it refuses them, all wait for the row.
                SET queue = concat('onceflight ', crc32(database()), hex(my_id)); -- the newest servers have no md5
                BEGIN
                    DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END;
                    SET is_next = coalesce(GET_LOCK(queue, least(10, @@innodb_lock_wait_timeout)), false);
                END;
            END IF;
        END IF;

        IF verdict IS NULL THEN
            BEGIN
                -- Another claim has been quicker.
                DECLARE EXIT HANDLER FOR 1062 BEGIN END;
                -- The epoch that the server draws is the lead's.
                INSERT INTO onceflight_records (id, scope, `key`, fingerprint, state, token, attempt, taken_over, lease_until, keep,
                    expires_at, watched, created_at)
                VALUES (my_id, my_scope, my_key, my_fingerprint, 1, my_token, 1, false, coalesce(this_moment + lease, {never}),
                    keep_for, coalesce(this_moment + lease + keep_for, {never}), false, utc_timestamp(6));
                SET verdict = 3;
            END;
            IF verdict = 3 THEN
                IF {now} >= till THEN
                    ROLLBACK;
                    LEAVE turns;
                ELSEIF till IS NOT NULL THEN
                    COMMIT;
                END IF;
                SELECT 'granted' AS verdict, LAST_INSERT_ID() AS epoch, 1 AS attempt, false AS taken_over, NULL AS checkpoint,
                    NULL AS lease_left, NULL AS status, NULL AS body, NULL AS scope, NULL AS `key`;
                LEAVE turns;
            END IF;
        ELSEIF verdict <= 2 THEN
            -- The same, if the record is still the one that was judged.
            SET known = LAST_INSERT_ID();
            INSERT INTO onceflight_records (id, scope, `key`, state, token, attempt, taken_over, lease_until, expires_at, watched,
                created_at)
            VALUES (my_id, my_scope, my_key, 4, my_token, 1, false, this_moment, this_moment, false, utc_timestamp(6))
            ON DUPLICATE KEY UPDATE
                -- The columns are set in this order, and 2 stands for the rest of it: this claim leads.
                watched = IF(epoch = found_epoch AND state = found_state AND lease_until = found_lease
                    AND expires_at = found_expiry, 2, watched),
                epoch = IF(watched = 2, LAST_INSERT_ID(VALUES(epoch)), epoch),
                scope = IF(watched = 2, my_scope, scope),
                `key` = IF(watched = 2, my_key, `key`),
                fingerprint = IF(watched = 2, my_fingerprint, fingerprint),
                token = IF(watched = 2, my_token, token),
                attempt = IF(watched = 2, IF(verdict = 2, least(attempt, 2147483646) + 1, 1), attempt),
                taken_over = IF(watched = 2, verdict = 2 AND state = 1, taken_over),
                state = IF(watched = 2, 1, state),
                lease_until = IF(watched = 2, coalesce(this_moment + lease, {never}), lease_until),
                keep = IF(watched = 2, keep_for, keep),
                expires_at = IF(watched = 2, coalesce(this_moment + lease + keep_for, {never}), expires_at),
                status = IF(watched = 2, NULL, status),
                body = IF(watched = 2, NULL, body),
                -- A successor goes on with what its flight has; anything else is forgotten.
                checkpoint = IF(watched = 2 AND verdict = 1, NULL, checkpoint),
                created_at = IF(watched = 2 AND verdict = 1, utc_timestamp(6), created_at),
                watched = IF(watched = 2, false, watched);
            -- A purge may have dropped the record meanwhile. Then the new row counts as gone, and the next turn takes its place.
            SET verdict = NULL;
            SELECT 3, r.attempt, r.taken_over, r.checkpoint INTO verdict, found_attempt, is_successor, found_checkpoint
            FROM onceflight_records AS r WHERE r.id = my_id AND r.epoch = LAST_INSERT_ID() AND r.state = 1;
            IF LAST_INSERT_ID() <> known AND verdict = 3 THEN
                IF {now} >= till THEN
                    ROLLBACK;
                    LEAVE turns;
                ELSEIF till IS NOT NULL THEN
                    COMMIT;
                END IF;
                SELECT 'granted' AS verdict, LAST_INSERT_ID() AS epoch, found_attempt AS attempt, is_successor AS taken_over,
                    found_checkpoint AS checkpoint, NULL AS lease_left, NULL AS status, NULL AS body, NULL AS scope, NULL AS `key`;
                LEAVE turns;
            END IF;
        ELSEIF verdict = 5 AND watch AND NOT is_watched THEN
            UPDATE onceflight_records SET watched = true WHERE id = my_id AND epoch = found_epoch AND state = 1;
            SET watch = false;
        ELSEIF verdict = 8 THEN
            SELECT 'foreign' AS verdict, r.epoch, r.attempt, r.taken_over, NULL AS checkpoint, NULL AS lease_left, NULL AS status,
                NULL AS body, r.scope, r.`key`
            FROM onceflight_records AS r WHERE r.id = my_id;
            LEAVE turns;
        ELSEIF verdict <> 4 OR reads_current OR till IS NOT NULL THEN
            SELECT elt(verdict, NULL, NULL, 'granted', 'completed', 'in progress', 'mismatch', 'unknown', NULL, 'corrupt') AS verdict,
                found_epoch AS epoch, found_attempt AS attempt, is_successor AS taken_over, found_checkpoint AS checkpoint,
                nullif(found_lease, {never}) - this_moment AS lease_left, found_status AS status, found_body AS body, NULL AS scope,
                NULL AS `key`;
            LEAVE turns;
        END IF;
        IF till IS NOT NULL THEN
            COMMIT;
        END IF;
        -- What others have committed counts, and not what this transaction saw when it began.
        SET verdict = NULL, reads_current = true;
    END LOOP;
    IF is_next THEN
        DO RELEASE_LOCK(queue);
    END IF;
END /* $onceflight$ */;
