-- {"written_ms": 1799569613121, "uptime_ns": 3572935082602}
BEGIN TRANSACTION;
CREATE TABLE onceflight_meta (
    name  TEXT PRIMARY KEY,
    value INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
INSERT INTO "onceflight_meta" VALUES('schema',2);
CREATE TABLE onceflight_news (
    number INTEGER PRIMARY KEY,
    id     BLOB NOT NULL
) STRICT;
CREATE TABLE onceflight_records (
    epoch       INTEGER PRIMARY KEY AUTOINCREMENT,
    id          BLOB    NOT NULL UNIQUE CHECK (length(id) = 16),
    scope       BLOB    NOT NULL,
    key         BLOB    NOT NULL,
    fingerprint BLOB,
    state       INTEGER NOT NULL CHECK (state IN (1, 2, 3)),
    token       BLOB    NOT NULL CHECK (length(token) = 16),
    attempt     INTEGER NOT NULL CHECK (attempt > 0),
    boot        BLOB    NOT NULL CHECK (length(boot) = 16),
    lease_until INTEGER,
    keep        INTEGER,
    expires     INTEGER,
    watched     INTEGER NOT NULL DEFAULT 0,
    status      INTEGER,
    checkpoint  BLOB,
    body        BLOB CHECK ((body IS NOT NULL) = (state = 2) AND (status IS NOT NULL) = (state = 2))
) STRICT;
INSERT INTO "onceflight_records" VALUES(1,X'DDE08C3D0553AFA77AF6F08574CD57EB',X'',X'756E6D61726B6564',NULL,2,X'7C8FB24DF4C3BA23AA3030DE920F0895',1,X'17F53CDB689041B080CD0725E43DDEA2',89972898483574,86400000,1799656013084,0,0,NULL,X'226F6C6422');
INSERT INTO "onceflight_records" VALUES(2,X'E0581AF35B9922EAB156442F6B17D3F6',X'',X'6D61726B6564',NULL,2,X'C2616B4FAE87CE850E244BAB406F3A32',1,X'17F53CDB689041B080CD0725E43DDEA2',46772917997936,-2,1799612813104,0,0,NULL,X'226F6C6422');
INSERT INTO "onceflight_records" VALUES(3,X'830B5D6EB01F3386D009BAACEEBBAB6A',X'',X'776974682061207374616C6520636F7079',NULL,2,X'394B9F537B768796748946C68D2AB6DF',1,X'17F53CDB689041B080CD0725E43DDEA2',46772923192736,-2,1799612813109,0,0,NULL,X'226F6C6422');
INSERT INTO "onceflight_records" VALUES(4,X'05D538F78A244B7B2D1B075BCFC8F747',X'006F6E6365666C696768743A207374616C657E6862D91F658288E82FAD6F0881F0D0',X'830B5D6EB01F3386D009BAACEEBBAB6A',NULL,2,X'91BACD25A5629F26ACAE8E9AD1F65C76',1,X'17F53CDB689041B080CD0725E43DDEA2',133172923146278,-1,1799699213108,0,0,NULL,X'226F6C6422');
CREATE INDEX onceflight_records_scope ON onceflight_records (scope, id);
CREATE INDEX onceflight_records_expires ON onceflight_records (expires) WHERE state <> 1 AND expires IS NOT NULL;
CREATE TRIGGER onceflight_settled AFTER UPDATE OF watched ON onceflight_records
WHEN old.watched AND NOT new.watched BEGIN
    INSERT INTO onceflight_news (id) VALUES (old.id);
    DELETE FROM onceflight_news WHERE number <= (SELECT max(number) FROM onceflight_news) - 1024;
END;
CREATE TRIGGER onceflight_dropped AFTER DELETE ON onceflight_records
WHEN old.watched BEGIN
    INSERT INTO onceflight_news (id) VALUES (old.id);
    DELETE FROM onceflight_news WHERE number <= (SELECT max(number) FROM onceflight_news) - 1024;
END;
CREATE VIEW onceflight_keys AS SELECT 'These orders were paid: see onceflight_records.' AS note;
CREATE INDEX onceflight_records_evictable ON onceflight_records ((CASE keep WHEN -1 THEN 0 ELSE ifnull(expires, 1 << 53) END)) WHERE keep < 0;
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('onceflight_records',4);
COMMIT;
