-- {"written_ms": 1798810515626, "poll": {"onceflight_waits": "2aaca1ab77c023408b165768f4ace772", "onceflight_waits_for": "4cf3a90fe48fdd0ae5cadec5cf826d43", "idempotency_key": "6f1c0a52-93be-4d07-a1c4-0e5b7d28f936"}}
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
) ENGINE=InnoDB AUTO_INCREMENT=1798810514647972 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO onceflight_records VALUES (x'44454EDCBDB6E40FE7B5718A482368BD',x'6F6E6365666C696768743A207265717565737473',x'636137303934363530353133326166643033373832363661353638346632656136663163306135322D393362652D346430372D613163342D3065356237643238663933360A504F5354202F7061792F372C20636C69656E74',x'7B22737461747573223A203430322C20226F776E657273686970223A205B5B224F6E6365666C696768742D4F776E6572222C202230303334323336386466363362303364666466353663393762306237643136613530225D2C205B224F6E6365666C696768742D52656164657273222C2022306536663536376162396636626163393734613238333335633138643630656520306536663536376162396636626163393734613238333335633138643630656520686561646572733A62363133363739613038313464396563373732663935643737386333356663352067756573743A3130386438613939623436383264376661363030653434376138353839356263225D5D2C20226C6F636B223A20223936343435343432386465616335333261336563353930313236376431323966227D','3',x'E8C8D76C4599F28FD66EF25880A8AA38','1798810514647970','1','0','1798810521056540',NULL,'1798814115458376',NULL,NULL,NULL,'0','2027-01-01 13:35:15.056540');
INSERT INTO onceflight_records VALUES (x'74B02A6F2134C04FCA0C9714729E3F4F',x'6F6E6365666C696768743A207369676E706F737473',x'636137303934363530353133326166643033373832363661353638346632656136663163306135322D393362652D346430372D613163342D306535623764323866393336',NULL,'2',x'E8C8D76C4599F28FD66EF25880A8AA38','1798810514647970','1','0','0',NULL,'1803998115077979','0',x'44454EDCBDB6E40FE7B5718A482368BD',x'','0','2027-01-01 13:35:15.077979');
INSERT INTO onceflight_records VALUES (x'964454428DEAC532A3EC5901267D129F',x'6F6E6365666C696768743A206C6F636B73',x'6F726465722037',x'72656A6563746564','3',x'E8C8D76C4599F28FD66EF25880A8AA38','1798810514647968','1','0','1798810520949921',NULL,'1798814115454136',NULL,NULL,NULL,'0','2027-01-01 13:35:14.949921');
INSERT INTO onceflight_records VALUES (x'DD25E7141AE04F391A234A1564D38EE4',x'6F6E6365666C696768743A20617474656D707473',x'31656532336538346332626365336365356466396533663933643330633231613866613039646338656230346564356133353737653964666661663163353830',NULL,'2',x'01010101010101010101010101010101','1798810514647968','1','0','0',NULL,'9223372036854775807','0',x'3020633435343765346536663631343030393862636666356136366462653037373920313739383831303531352E343632333239',x'','0','2027-01-01 13:35:15.467096');
INSERT INTO onceflight_records VALUES (x'FDD888907C030E9FE318A50B0EEBE61C',x'6F6E6365666C696768743A20617474656D707473',x'73616C74',NULL,'2',x'E8C8D76C4599F28FD66EF25880A8AA38','1798810514647968','1','0','0',NULL,'9223372036854775807','0',x'4DA862B690D21765B45574147E2B29A9',x'','0','2027-01-01 13:35:15.123500');
CREATE TABLE `onceflight_schema` (
  `version` int(11) NOT NULL,
  PRIMARY KEY (`version`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
INSERT INTO onceflight_schema VALUES ('1');
SET sql_mode = 'STRICT_TRANS_TABLES,ERROR_FOR_DIVISION_BY_ZERO,NO_AUTO_CREATE_USER,NO_ENGINE_SUBSTITUTION';
DELIMITER $$
CREATE PROCEDURE `onceflight_claim`(
    my_id binary(16), my_scope varbinary(1024), my_key longblob, my_fingerprint longblob, my_token binary(16),
    lease bigint, keep_for bigint, take_over boolean, watch boolean, following bigint, till bigint
)
    MODIFIES SQL DATA
    SQL SECURITY INVOKER
    COMMENT '5'
BEGIN /* $onceflight$ */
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
        SET till = NULL,
            locks_first = coalesce(  @@tx_isolation,  '') <> 'READ-COMMITTED';
    END IF;
    turns: LOOP
        SET this_moment = timestampdiff(MICROSECOND, '1970-01-01', utc_timestamp(6));
        IF this_moment >= till THEN
            LEAVE turns;
        END IF;
        IF reads_current THEN
            SELECT
                CASE
                    WHEN r.state = 4 THEN 1
                    WHEN r.scope <> my_scope OR r.`key` <> my_key THEN 8
                    WHEN r.state NOT IN (1, 2, 3) OR r.state = 2 AND (r.status IS NULL OR r.body IS NULL) THEN 9
                    WHEN r.state = 1 AND r.token = my_token THEN 3
                    WHEN r.state = 2 AND r.fingerprint <=> my_fingerprint
                        AND (r.epoch >= following OR r.expires_at > this_moment) THEN 4
                    WHEN r.expires_at <= this_moment THEN 1
                    WHEN NOT r.fingerprint <=> my_fingerprint AND (r.state <> 3 OR r.checkpoint IS NOT NULL) THEN 6
                    WHEN r.state = 1 AND r.lease_until > this_moment THEN 5
                    WHEN r.state = 1 AND NOT take_over THEN 7
                    WHEN r.fingerprint <=> my_fingerprint THEN 2
                    ELSE 1
                END,
                r.epoch, r.attempt, r.taken_over, IF(r.token = my_token, r.checkpoint, NULL), r.status, IF(r.state = 2, r.body, NULL),
                r.state, r.lease_until, r.expires_at, r.watched
            INTO verdict, found_epoch, found_attempt, is_successor, found_checkpoint, found_status, found_body,
                found_state, found_lease, found_expiry, is_watched
            FROM onceflight_records AS r WHERE r.id = my_id LOCK IN SHARE MODE;
        ELSEIF NOT locks_first THEN
            SELECT
                CASE
                    WHEN r.state = 4 THEN 1
                    WHEN r.scope <> my_scope OR r.`key` <> my_key THEN 8
                    WHEN r.state NOT IN (1, 2, 3) OR r.state = 2 AND (r.status IS NULL OR r.body IS NULL) THEN 9
                    WHEN r.state = 1 AND r.token = my_token THEN 3
                    WHEN r.state = 2 AND r.fingerprint <=> my_fingerprint
                        AND (r.epoch >= following OR r.expires_at > this_moment) THEN 4
                    WHEN r.expires_at <= this_moment THEN 1
                    WHEN NOT r.fingerprint <=> my_fingerprint AND (r.state <> 3 OR r.checkpoint IS NOT NULL) THEN 6
                    WHEN r.state = 1 AND r.lease_until > this_moment THEN 5
                    WHEN r.state = 1 AND NOT take_over THEN 7
                    WHEN r.fingerprint <=> my_fingerprint THEN 2
                    ELSE 1
                END,
                r.epoch, r.attempt, r.taken_over, IF(r.token = my_token, r.checkpoint, NULL), r.status, IF(r.state = 2, r.body, NULL),
                r.state, r.lease_until, r.expires_at, r.watched
            INTO verdict, found_epoch, found_attempt, is_successor, found_checkpoint, found_status, found_body,
                found_state, found_lease, found_expiry, is_watched
            FROM onceflight_records AS r WHERE r.id = my_id;
        END IF;
        IF coalesce(verdict, 0) <= 2 THEN
            IF concat(@@global.read_only) NOT IN ('0', 'OFF') THEN
                SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1290, MESSAGE_TEXT = 'The server is running with the read_only option';
            END IF;
            IF till IS NOT NULL THEN
                START TRANSACTION;
            ELSEIF queue IS NULL THEN
                SET queue = concat('onceflight ', crc32(database()), hex(my_id));
                BEGIN
                    DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END;
                    SET is_next = coalesce(GET_LOCK(queue, least(10, @@innodb_lock_wait_timeout)), false);
                END;
            END IF;
        END IF;
        IF verdict IS NULL THEN
            BEGIN
                DECLARE EXIT HANDLER FOR 1062 BEGIN END;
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
            SET known = LAST_INSERT_ID();
            INSERT INTO onceflight_records (id, scope, `key`, state, token, attempt, taken_over, lease_until, expires_at, watched,
                created_at)
            VALUES (my_id, my_scope, my_key, 4, my_token, 1, false, this_moment, this_moment, false, utc_timestamp(6))
            ON DUPLICATE KEY UPDATE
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
                checkpoint = IF(watched = 2 AND verdict = 1, NULL, checkpoint),
                created_at = IF(watched = 2 AND verdict = 1, utc_timestamp(6), created_at),
                watched = IF(watched = 2, false, watched);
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
        SET verdict = NULL, reads_current = true;
    END LOOP;
    IF is_next THEN
        DO RELEASE_LOCK(queue);
    END IF;
END /* $onceflight$ */$$
DELIMITER ;
