-- {"written_ms": 1799569612857}
CREATE TABLE `onceflight_records` (
  `id` binary(16) NOT NULL,
  `scope` varbinary(1024) NOT NULL,
  `key` longblob NOT NULL,
  `fingerprint` longblob DEFAULT NULL,
  `state` tinyint(4) NOT NULL,
  `token` binary(16) NOT NULL,
  `epoch` bigint(20) NOT NULL AUTO_INCREMENT,
  `attempt` int(11) NOT NULL,
  `taken_over` tinyint(1) NOT NULL,
  `lease_until` bigint(20) NOT NULL,
  `keep` bigint(20) DEFAULT NULL,
  `expires_at` bigint(20) NOT NULL,
  `status` int(11) DEFAULT NULL,
  `body` longblob DEFAULT NULL,
  `checkpoint` longblob DEFAULT NULL,
  `watched` tinyint(1) NOT NULL,
  `created_at` datetime(6) NOT NULL,
  PRIMARY KEY (`id`),
  KEY `onceflight_records_by_epoch` (`epoch`),
  KEY `onceflight_records_by_scope` (`scope`,`id`),
  KEY `onceflight_records_by_expiry` (`expires_at`)
) ENGINE=InnoDB AUTO_INCREMENT=1799569612813922 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO onceflight_records VALUES (x'06D2514A13F64C837422BFB2A72BE120',x'006F6E6365666C696768743A206661696C75726573',x'6868CD5855C84CB7C5745D8BBD485A75',NULL,'2',x'D3DF7892976F6794567E595BCF79EF5D','1799569612813918','1','0','1799656012844630','86400000000','1799656012846246','0',x'436F6E6E656374696F6E526566757365644572726F723A2074686520757073747265616D20697320646F776E',NULL,'0','2027-01-10 08:26:52.844630');
INSERT INTO onceflight_records VALUES (x'6868CD5855C84CB7C5745D8BBD485A75',x'',x'6661696C6564',NULL,'2',x'9555AD40C8AC577B4452A1BEB1C312E9','1799569612813916','1','0','1799569642842095','86400000000','1799656012846600','1717660012',x'7B226E6F7465223A20226339393165313965343164623232343163343331316330303030303032303030222C20226B696E64223A20226275696C74696E732E436F6E6E656374696F6E526566757365644572726F72222C202274657874223A2022436F6E6E656374696F6E526566757365644572726F723A2074686520757073747265616D20697320646F776E222C2022636C6173736573223A205B226275696C74696E732E436F6E6E656374696F6E526566757365644572726F72222C20226275696C74696E732E436F6E6E656374696F6E4572726F72222C20226275696C74696E732E4F534572726F72222C20226275696C74696E732E457863657074696F6E225D7D',NULL,'0','2027-01-10 08:26:52.842095');
INSERT INTO onceflight_records VALUES (x'9FEA41A681784018A9B2712175805962',x'006F6E6365666C696768743A2076657273696F6E737E6862D91F658288E82FAD6F0881F0D0',x'',NULL,'1',x'6C6F63616C2074696572206C65617365','1799569612813914','1','0','1799569672840795','60000000','1799569732840795',NULL,NULL,NULL,'0','2027-01-10 08:26:52.839462');
INSERT INTO onceflight_records VALUES (x'BADBE8329F8CFA210A239901DBAC68AF',x'',x'7072696365',NULL,'2',x'4CBF310623F7087BA18BABFFB5E566BC','1799569612813920','1','0','1799569642848737','86400000000','1799656012850195','0',x'226F6C6422',NULL,'0','2027-01-10 08:26:52.848737');
CREATE TABLE `onceflight_schema` (
  `version` int(11) NOT NULL,
  PRIMARY KEY (`version`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
INSERT INTO onceflight_schema VALUES ('1');
SET sql_mode = 'STRICT_ALL_TABLES';
DELIMITER $$
CREATE PROCEDURE `onceflight_claim`(
    my_id binary(16), my_scope varbinary(1024), my_key longblob, my_fingerprint longblob, my_token binary(16),
    lease bigint, keep_for bigint, take_over boolean, watch boolean, following bigint, till bigint
)
    MODIFIES SQL DATA
    SQL SECURITY INVOKER
    COMMENT '5'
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
            locks_first = coalesce(  @@tx_isolation,  '') <> 'READ-COMMITTED';
    END IF;
    turns: LOOP
        SET this_moment = timestampdiff(MICROSECOND, '1970-01-01', utc_timestamp(6));
        IF this_moment >= till THEN
            LEAVE turns;
        END IF;
        IF reads_current THEN
            -- Who replays a response in a transaction waits for no other one that does.
            SELECT
                CASE
                    WHEN r.state = 4 THEN 1 -- vacant
                    WHEN r.scope <> my_scope OR r.`key` <> my_key THEN 8 -- foreign
                    WHEN r.state NOT IN (1, 2, 3) OR r.state = 2 AND (r.status IS NULL OR r.body IS NULL) THEN 9 -- corrupt
                    -- sent again: the first answer was lost
                    WHEN r.state = 1 AND r.token = my_token THEN 3 -- granted
                    WHEN r.state = 2 AND r.fingerprint <=> my_fingerprint
                        AND (r.epoch >= following OR r.expires_at > this_moment) THEN 4 -- completed
                    WHEN r.expires_at <= this_moment THEN 1 -- vacant
                    WHEN NOT r.fingerprint <=> my_fingerprint AND (r.state <> 3 OR r.checkpoint IS NOT NULL) THEN 6 -- mismatch
                    WHEN r.state = 1 AND r.lease_until > this_moment THEN 5 -- in progress
                    WHEN r.state = 1 AND NOT take_over THEN 7 -- unknown
                    WHEN r.fingerprint <=> my_fingerprint THEN 2 -- succeeds
                    ELSE 1 -- vacant
                END,
                r.epoch, r.attempt, r.taken_over, IF(r.token = my_token, r.checkpoint, NULL), r.status, IF(r.state = 2, r.body, NULL),
                r.state, r.lease_until, r.expires_at, r.watched
            INTO verdict, found_epoch, found_attempt, is_successor, found_checkpoint, found_status, found_body,
                found_state, found_lease, found_expiry, is_watched
            FROM onceflight_records AS r WHERE r.id = my_id LOCK IN SHARE MODE;
        ELSEIF NOT locks_first THEN
            SELECT
                CASE
                    WHEN r.state = 4 THEN 1 -- vacant
                    WHEN r.scope <> my_scope OR r.`key` <> my_key THEN 8 -- foreign
                    WHEN r.state NOT IN (1, 2, 3) OR r.state = 2 AND (r.status IS NULL OR r.body IS NULL) THEN 9 -- corrupt
                    -- sent again: the first answer was lost
                    WHEN r.state = 1 AND r.token = my_token THEN 3 -- granted
                    WHEN r.state = 2 AND r.fingerprint <=> my_fingerprint
                        AND (r.epoch >= following OR r.expires_at > this_moment) THEN 4 -- completed
                    WHEN r.expires_at <= this_moment THEN 1 -- vacant
                    WHEN NOT r.fingerprint <=> my_fingerprint AND (r.state <> 3 OR r.checkpoint IS NOT NULL) THEN 6 -- mismatch
                    WHEN r.state = 1 AND r.lease_until > this_moment THEN 5 -- in progress
                    WHEN r.state = 1 AND NOT take_over THEN 7 -- unknown
                    WHEN r.fingerprint <=> my_fingerprint THEN 2 -- succeeds
                    ELSE 1 -- vacant
                END,
                r.epoch, r.attempt, r.taken_over, IF(r.token = my_token, r.checkpoint, NULL), r.status, IF(r.state = 2, r.body, NULL),
                r.state, r.lease_until, r.expires_at, r.watched
            INTO verdict, found_epoch, found_attempt, is_successor, found_checkpoint, found_status, found_body,
                found_state, found_lease, found_expiry, is_watched
            FROM onceflight_records AS r WHERE r.id = my_id;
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
                VALUES (my_id, my_scope, my_key, my_fingerprint, 1, my_token, 1, false, coalesce(this_moment + lease, 9223372036854775807),
                    keep_for, coalesce(this_moment + lease + keep_for, 9223372036854775807), false, utc_timestamp(6));
                SET verdict = 3;
            END;
            IF verdict = 3 THEN
                IF timestampdiff(MICROSECOND, '1970-01-01', utc_timestamp(6)) >= till THEN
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
                lease_until = IF(watched = 2, coalesce(this_moment + lease, 9223372036854775807), lease_until),
                keep = IF(watched = 2, keep_for, keep),
                expires_at = IF(watched = 2, coalesce(this_moment + lease + keep_for, 9223372036854775807), expires_at),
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
                IF timestampdiff(MICROSECOND, '1970-01-01', utc_timestamp(6)) >= till THEN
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
                nullif(found_lease, 9223372036854775807) - this_moment AS lease_left, found_status AS status, found_body AS body, NULL AS scope,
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
END /* $onceflight$ */$$
DELIMITER ;
