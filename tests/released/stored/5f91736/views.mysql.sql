-- {"written_ms": 1798284225440}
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
) ENGINE=InnoDB AUTO_INCREMENT=1798284224359910 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO onceflight_records VALUES (x'22025FA50C0C7AB97B96721DE2F453F8',x'6F6E6365666C696768743A206D61726B73',x'64363866366431656263643761653537376161616437626235313830333966362031373938323834323234333539393030',NULL,'2',x'708D41766BFA966DACC50D7905B2D6D9','1798284224359900','1','0','0',NULL,'9223372036854775807','0',x'',x'','0','2026-12-26 11:23:44.696136');
INSERT INTO onceflight_records VALUES (x'25A7D48512D897FCB11F5EAE4BAF4666',x'6F6E6365666C696768743A206D61726B73',x'66653331613638653830653765393731353261376232663038613831633538632031373938323834323234333539393038',NULL,'2',x'8C44F4DB9153B77EE8D2F9AD903B3740','1798284224359908','1','0','0',NULL,'9223372036854775807','-1',x'',x'','0','2026-12-26 11:23:45.430215');
INSERT INTO onceflight_records VALUES (x'2E1928565DE5C478370A6C36466A93A6',x'6F6E6365666C696768743A207369676E706F737473',x'343138383339396564306261653139393939353566373732353836323031313436663163306135322D393362652D346430372D613163342D306535623764323866393336',NULL,'2',x'04CECEFA9FED27079B1533AC33B1B496','1798284224359896','1','0','0',NULL,'1803471824489028','0',x'A803B041E6BCF72CFCED1B4A3D1E45DC',x'3234643966626336363732383234633234343563373735653037376161383766','0','2026-12-26 11:23:44.489028');
INSERT INTO onceflight_records VALUES (x'52F74A8BD46ABDC700A55164AE45C953',x'6F6E6365666C696768743A206D61726B73',x'65306436376635383030646437663638383931333036663163623063613336312031373938323834323234333539393036',NULL,'2',x'6E27EC557A3FDE5A0438596BEE74B0A1','1798284224359906','1','0','0',NULL,'9223372036854775807','201',x'0101000C00436F6E74656E742D5479706518000000746578742F68746D6C3B20636861727365743D7574662D386F6C64',x'32353932303030','0','2026-12-26 11:23:45.253695');
INSERT INTO onceflight_records VALUES (x'72A01FFDED730BD4C919F3D9D3CC03BE',x'6F6E6365666C696768743A207265717565737473',x'6632613532393733353138656361653463613432383765396661616232373730370A504F5354202F72657065617461626C652C207573657220616461',x'7DF9F205109FC02026F448599FC705F5','1',x'E2C2AABE16FD041AEA7D8C47285C5B7F','1798284224359904','1','0','1798284231049703',NULL,'9223372036854775807',NULL,NULL,x'72504F5354202F72657065617461626C652C207573657220616461','0','2026-12-26 11:23:45.049703');
INSERT INTO onceflight_records VALUES (x'95981E3D6277D2366ED4C673FA9D561E',x'6F6E6365666C696768743A207265717565737473',x'6163313562363332623138343730386235353863663537636263653330323737370A504F5354202F6F72646572732C207573657220616461',x'7DF9F205109FC02026F448599FC705F5','2',x'5B8860BDF7458099C095A99810CBB30F','1798284224359894','1','0','1798284230443611',NULL,'1800876224469753','201',x'0101000C00436F6E74656E742D5479706518000000746578742F68746D6C3B20636861727365743D7574662D386F6C64',NULL,'0','2026-12-26 11:23:44.443611');
INSERT INTO onceflight_records VALUES (x'A803B041E6BCF72CFCED1B4A3D1E45DC',x'6F6E6365666C696768743A207265717565737473',x'616331356236333262313834373038623535386366353763626365333032373736663163306135322D393362652D346430372D613163342D3065356237643238663933360A504F5354202F6F72646572732C207573657220616461',x'7DF9F205109FC02026F448599FC705F5','2',x'04CECEFA9FED27079B1533AC33B1B496','1798284224359896','1','0','1798284230486625',NULL,'1800876224506675','201',x'0101000C00436F6E74656E742D5479706518000000746578742F68746D6C3B20636861727365743D7574662D386F6C64',NULL,'0','2026-12-26 11:23:44.486625');
INSERT INTO onceflight_records VALUES (x'ADB3576AC3B9EA5DB030EC1C563EAB59',x'6F6E6365666C696768743A207265717565737473',x'6239306361353432336439333263663863366633333730646137366436316334370A504F5354202F756E636F6D6D69747465642C207573657220616461',x'7DF9F205109FC02026F448599FC705F5','1',x'D972F34D4A383EB9B513DE12328FA22D','1798284224359902','1','0','1798284230862062',NULL,'9223372036854775807',NULL,NULL,x'68504F5354202F756E636F6D6D69747465642C207573657220616461','0','2026-12-26 11:23:44.862062');
INSERT INTO onceflight_records VALUES (x'D68F6D1EBCD7AE577AAAD7BB518039F6',x'6F6E6365666C696768743A207265717565737473',x'3733313364646133313830306431303661653863313863396338636439393639370A504F5354202F636F6D6D69747465642C207573657220616461',x'7DF9F205109FC02026F448599FC705F5','1',x'708D41766BFA966DACC50D7905B2D6D9','1798284224359900','1','0','1798284230684162',NULL,'9223372036854775807',NULL,NULL,x'68504F5354202F636F6D6D69747465642C207573657220616461','0','2026-12-26 11:23:44.684162');
INSERT INTO onceflight_records VALUES (x'E0D67F5800DD7F68891306F1CB0CA361',x'6F6E6365666C696768743A207265717565737473',x'3134373961363862623366653462643831373534393437326262356430643431370A504F5354202F61746F6D69632C207573657220616461',x'7DF9F205109FC02026F448599FC705F5','1',x'6E27EC557A3FDE5A0438596BEE74B0A1','1798284224359906','1','0','1798284231229738',NULL,'9223372036854775807',NULL,NULL,x'68504F5354202F61746F6D69632C207573657220616461','0','2026-12-26 11:23:45.229738');
INSERT INTO onceflight_records VALUES (x'FC922BBAFFE730A76112073A8CC85C9B',x'6F6E6365666C696768743A20726F75746573',x'7061793A206F726465722037',NULL,'2',x'925A234D3B5B3A45B6F47B8550B05CE6','1798284224359898','1','0','1798284230518791',NULL,'9223372036854775807','201',x'0102000C00436F6E74656E742D5479706518000000746578742F68746D6C3B20636861727365743D7574662D3810004F6E6365666C696768742D4F776E65722000000032346439666263363637323832346332343435633737356530373761613837666F6C64',NULL,'0','2026-12-26 11:23:44.518791');
INSERT INTO onceflight_records VALUES (x'FE31A68E80E7E97152A7B2F08A81C58C',x'6F6E6365666C696768743A207265717565737473',x'6632396466376432383538636261653131356565386634623836333934303536370A504F5354202F6465636C696E65642C207573657220616461',x'7DF9F205109FC02026F448599FC705F5','1',x'8C44F4DB9153B77EE8D2F9AD903B3740','1798284224359908','1','0','1798284231405462',NULL,'9223372036854775807',NULL,NULL,x'68504F5354202F6465636C696E65642C207573657220616461','0','2026-12-26 11:23:45.405462');
CREATE TABLE `onceflight_schema` (
  `version` int(11) NOT NULL,
  PRIMARY KEY (`version`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
INSERT INTO onceflight_schema VALUES ('1');
CREATE TABLE `orders` (
  `number` int(11) DEFAULT NULL
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
INSERT INTO orders VALUES ('1');
INSERT INTO orders VALUES ('1');
INSERT INTO orders VALUES ('1');
INSERT INTO orders VALUES ('1');
INSERT INTO orders VALUES ('1');
INSERT INTO orders VALUES ('1');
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
