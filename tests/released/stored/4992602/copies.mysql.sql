-- {"written_ms": 1799163384037}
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
) ENGINE=InnoDB AUTO_INCREMENT=1799163382714541 DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
INSERT INTO onceflight_records VALUES (x'03464111A462015E361903ED1356E946',x'FD19EA7A6047602F86F4BD616AF9EAD6',x'36663163306135322D393362652D346430372D613163342D3030303030303030303030354073686F702E6578616D706C65',x'027AF659C9AAB4973F32123A5466AD0C','1',x'03464111A462015E361903ED1356E946','1799163382714537','1','0','1801582584005300','86400000000','1801668984005300',NULL,NULL,NULL,'0','2027-01-05 15:36:24.005300');
INSERT INTO onceflight_records VALUES (x'08F8BB1EA285889B1A20FC3D40C0AC91',x'4188399ED0BAE1999955F77258620114',x'36663163306135322D393362652D346430372D613163342D3030303030303030303030354073686F702E6578616D706C65',x'027AF659C9AAB4973F32123A5466AD0C0129F57B2012BB6B7C9BA11DD4D8898A5A','1',x'CA595AAC06EB438EBF26CB5BFA11BC14','1799163382714535','1','0','1799163413976885',NULL,'9223372036854775807',NULL,NULL,NULL,'0','2027-01-05 15:36:23.976885');
INSERT INTO onceflight_records VALUES (x'14CE20F45440F8A6C8F20C96B6C2A0C3',x'006F6E6365666C696768743A206E6F746573A557D5495E792830D85B78941714346C',x'4B7A8520DA2557FDAE4FB2B591AA0382',x'F70D3D6B00000000746865206F7574636F6D65206F6620746865207265717565737420746F2073686F702E6578616D706C652F6F726465727320697320756E6B6E6F776E','1',x'41DD024BB1172A822345BF6119DF48CD','1799163382714533','1','0','1830785783881371','0','1830785783881371',NULL,NULL,NULL,'0','2027-01-05 15:36:23.881371');
INSERT INTO onceflight_records VALUES (x'1B614F129684784C5BF5DDCD840C153E',x'F4C062CEBD957D46837A48C7AACDFBF1',x'36663163306135322D393362652D346430372D613163342D3030303030303030303030324073686F702E6578616D706C65',x'027AF659C9AAB4973F32123A5466AD0C','1',x'1B614F129684784C5BF5DDCD840C153E','1799163382714523','1','0','1801582583658416','86400000000','1801668983658416',NULL,NULL,NULL,'0','2027-01-05 15:36:23.658416');
INSERT INTO onceflight_records VALUES (x'1F3E3E61C3E1D91D78A2E8525358F7C4',x'',x'666431396561376136303437363032663836663462643631366166396561643638',x'9227168F0C6B7D9CCAABEF7EE3E641EE','2',x'BC8ED65D90598AB04816035177D41BD9','1799163382714509','1','0','1799163413272000','86400000000','1799249783286889','201',x'0100006F6C64',NULL,'0','2027-01-05 15:36:23.272000');
INSERT INTO onceflight_records VALUES (x'340B944F6A2AF44DB692A621AC67ECC2',x'FD19EA7A6047602F86F4BD616AF9EAD6',x'36663163306135322D393362652D346430372D613163342D3030303030303030303030314073686F702E6578616D706C65',x'027AF659C9AAB4973F32123A5466AD0C','2',x'340B944F6A2AF44DB692A621AC67ECC2','1799163382714499','1','0','1801582582832152','86400000000','1799249782849586','201',x'01010013004964656D706F74656E742D5265706C6179656404000000636F70796F6C64',NULL,'0','2027-01-05 15:36:22.832152');
INSERT INTO onceflight_records VALUES (x'3B9617D19D49A7370CB4709201C901F1',x'',x'343138383339396564306261653139393939353566373732353836323031313436663163306135322D393362652D346430372D613163342D303030303030303030303038',x'9227168F0C6B7D9CCAABEF7EE3E641EE','2',x'98442070599B86DAE720E53A0D23A539','1799163382714505','1','0','1799163413125012','86400000000','1799249783133214','201',x'01010013004964656D706F74656E742D5265706C617965643500000063726564656E7469616C732065786563757465642034366132663535386135386462633864623361373362626635383466313036376F6C64',NULL,'0','2027-01-05 15:36:23.125012');
INSERT INTO onceflight_records VALUES (x'425BD11968D7A9576D6E2BFF49FAB0B1',x'F4C062CEBD957D46837A48C7AACDFBF1',x'36663163306135322D393362652D346430372D613163342D3030303030303030303030304073686F702E6578616D706C65',x'027AF659C9AAB4973F32123A5466AD0C','2',x'425BD11968D7A9576D6E2BFF49FAB0B1','1799163382714495','1','0','1801582582767423','86400000000','1799249782782977','201',x'01010013004964656D706F74656E742D5265706C6179656404000000636F70796F6C64',NULL,'0','2027-01-05 15:36:22.767423');
INSERT INTO onceflight_records VALUES (x'42F5A41EB79EF6D85806AF428C598C4C',x'',x'666431396561376136303437363032663836663462643631366166396561643636663163306135322D393362652D346430372D613163342D303030303030303030303037',x'9227168F0C6B7D9CCAABEF7EE3E641EE','2',x'EF67C9C8BC34D7EB52B8C0C04E730AF0','1799163382714503','1','0','1799163413008809','86400000000','1799249783026507','201',x'0100006F6C64',NULL,'0','2027-01-05 15:36:23.008809');
INSERT INTO onceflight_records VALUES (x'4B7A8520DA2557FDAE4FB2B591AA0382',x'4188399ED0BAE1999955F77258620114',x'36663163306135322D393362652D346430372D613163342D3030303030303030303030344073686F702E6578616D706C65',x'027AF659C9AAB4973F32123A5466AD0C0062CF8444EDF92C762FE97EF08B502AA3','1',x'41DD024BB1172A822345BF6119DF48CD','1799163382714529','1','0','1799163413874157',NULL,'9223372036854775807',NULL,NULL,NULL,'0','2027-01-05 15:36:23.874157');
INSERT INTO onceflight_records VALUES (x'56C67BF49A2EB2A242B108F4A0217E7A',x'4188399ED0BAE1999955F77258620114',x'36663163306135322D393362652D346430372D613163342D3030303030303030303030394073686F702E6578616D706C65',x'027AF659C9AAB4973F32123A5466AD0C0129F57B2012BB6B7C9BA11DD4D8898A5A','2',x'3048126F706CFCDAB2A2BD2A7DB5E0FC','1799163382714513','1','0','1799163413407098','86400000000','1799249783418730','201',x'0100006F6C64206F6620416461',NULL,'0','2027-01-05 15:36:23.407098');
INSERT INTO onceflight_records VALUES (x'5AA6B811A44E5ED4F1CD95E37A9E9FB6',x'4188399ED0BAE1999955F77258620114',x'36663163306135322D393362652D346430372D613163342D3030303030303030303030334073686F702E6578616D706C65',x'027AF659C9AAB4973F32123A5466AD0C0129F57B2012BB6B7C9BA11DD4D8898A5A','1',x'6EFFCCF99079BB798F0E83868B4D1F36','1799163382714525','1','0','1799163413787492','86400000000','1799249813787492',NULL,NULL,NULL,'0','2027-01-05 15:36:23.787492');
INSERT INTO onceflight_records VALUES (x'7B79390ACD9F202CC0C18CC06222CCBA',x'4188399ED0BAE1999955F77258620114',x'36663163306135322D393362652D346430372D613163342D3030303030303030303030314073686F702E6578616D706C65',x'027AF659C9AAB4973F32123A5466AD0C0129F57B2012BB6B7C9BA11DD4D8898A5A','2',x'86325A06B54FACDF321AE045965B5168','1799163382714497','1','0','1799163412828967','86400000000','1799249782844120','201',x'0100006F6C64',NULL,'0','2027-01-05 15:36:22.828967');
INSERT INTO onceflight_records VALUES (x'8BFDECD77128A5DA3C097A1E3F26E268',x'',x'663463303632636562643935376434363833376134386337616163646662663137',x'9227168F0C6B7D9CCAABEF7EE3E641EE','2',x'3E4078CD897FACBF0B443EAFD63F7A7D','1799163382714507','1','0','1799163413198882','86400000000','1799249783217052','201',x'0100006F6C64',NULL,'0','2027-01-05 15:36:23.198882');
INSERT INTO onceflight_records VALUES (x'971177034E0EEB45951A9605E265A551',x'34BA02F87F3C1B3A81E140AA088014CE',x'36663163306135322D393362652D346430372D613163342D3030303030303030303030394073686F702E6578616D706C65',x'027AF659C9AAB4973F32123A5466AD0C','2',x'3D1B51748BA5298DC97F042CEF8983EA','1799163382714519','1','0','1799163413481408','86400000000','1799249783499597','201',x'0100006F6C64206F6620426F62',NULL,'0','2027-01-05 15:36:23.481408');
INSERT INTO onceflight_records VALUES (x'AA2D87C5F2F6BEC25436DB7FEF7224E8',x'',x'343138383339396564306261653139393939353566373732353836323031313439',x'9227168F0C6B7D9CCAABEF7EE3E641EE','2',x'F6F59755DC440CD9D37DC71403068E96','1799163382714511','1','0','1799163413350389','86400000000','1799249783357011','201',x'01010013004964656D706F74656E742D5265706C617965643500000063726564656E7469616C732065786563757465642034366132663535386135386462633864623361373362626635383466313036376F6C64',NULL,'0','2027-01-05 15:36:23.350389');
INSERT INTO onceflight_records VALUES (x'AA4008501B860E8E6159086A908A78E9',x'006F6E6365666C696768743A206E6F746573A557D5495E792830D85B78941714346C',x'08F8BB1EA285889B1A20FC3D40C0AC91',x'F80D3D6B00000000746865206F7574636F6D65206F6620746865207265717565737420746F2073686F702E6578616D706C652F6F726465727320697320756E6B6E6F776E2C207573657220616461','1',x'CA595AAC06EB438EBF26CB5BFA11BC14','1799163382714539','1','0','1830785784012812','0','1830785784012812',NULL,NULL,NULL,'0','2027-01-05 15:36:24.012812');
INSERT INTO onceflight_records VALUES (x'BBF121F53F76B2926AFDC1474E6E3A98',x'',x'663463303632636562643935376434363833376134386337616163646662663136663163306135322D393362652D346430372D613163342D303030303030303030303036',x'9227168F0C6B7D9CCAABEF7EE3E641EE','2',x'D947F312BC8F2C59CEBC2C0D13DDCA28','1799163382714501','1','0','1799163412901116','86400000000','1799249782916856','201',x'0100006F6C64',NULL,'0','2027-01-05 15:36:22.901116');
INSERT INTO onceflight_records VALUES (x'BDDE723B9577A58C4F8FC4B3852C21F9',x'FD19EA7A6047602F86F4BD616AF9EAD6',x'36663163306135322D393362652D346430372D613163342D3030303030303030303030334073686F702E6578616D706C65',x'027AF659C9AAB4973F32123A5466AD0C','1',x'BDDE723B9577A58C4F8FC4B3852C21F9','1799163382714527','1','0','1801582583798365','86400000000','1801668983798365',NULL,NULL,NULL,'0','2027-01-05 15:36:23.798365');
INSERT INTO onceflight_records VALUES (x'D115B6491C438C1ECFE435E05D073415',x'4188399ED0BAE1999955F77258620114',x'36663163306135322D393362652D346430372D613163342D3030303030303030303030324073686F702E6578616D706C65',x'027AF659C9AAB4973F32123A5466AD0C0062CF8444EDF92C762FE97EF08B502AA3','1',x'9DB9AF58DAED06FC439868CBA3C0AB3C','1799163382714521','1','0','1799163413640832','86400000000','1799249813640832',NULL,NULL,NULL,'0','2027-01-05 15:36:23.640832');
INSERT INTO onceflight_records VALUES (x'DE598ADF127D09E01AA24CA9ABEAEB11',x'4188399ED0BAE1999955F77258620114',x'36663163306135322D393362652D346430372D613163342D3030303030303030303030304073686F702E6578616D706C65',x'027AF659C9AAB4973F32123A5466AD0C0062CF8444EDF92C762FE97EF08B502AA3','2',x'75E71B83F6BE75A594AA2430138586CF','1799163382714493','1','0','1799163412764204','86400000000','1799249782780923','201',x'0100006F6C64',NULL,'0','2027-01-05 15:36:22.764204');
INSERT INTO onceflight_records VALUES (x'E1F495F177471FE9584D7F8638290D18',x'F4C062CEBD957D46837A48C7AACDFBF1',x'36663163306135322D393362652D346430372D613163342D3030303030303030303030344073686F702E6578616D706C65',x'027AF659C9AAB4973F32123A5466AD0C','1',x'E1F495F177471FE9584D7F8638290D18','1799163382714531','1','0','1801582583878234','86400000000','1801668983878234',NULL,NULL,NULL,'0','2027-01-05 15:36:23.878234');
INSERT INTO onceflight_records VALUES (x'EE404352B530B7645F5DC128483FE16B',x'FD19EA7A6047602F86F4BD616AF9EAD6',x'36663163306135322D393362652D346430372D613163342D3030303030303030303030394073686F702E6578616D706C65',x'027AF659C9AAB4973F32123A5466AD0C','2',x'EE404352B530B7645F5DC128483FE16B','1799163382714515','1','0','1801582583414707','86400000000','1799249783421143','201',x'01010013004964656D706F74656E742D5265706C6179656404000000636F70796F6C64206F6620416461',NULL,'0','2027-01-05 15:36:23.414707');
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
