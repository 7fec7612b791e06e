-- Schema version 2. All names start with onceflight_ because the application may share the file.

CREATE TABLE onceflight_meta (
    name  TEXT PRIMARY KEY,
    value INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

-- AUTOINCREMENT never reuses a number, even after a deletion, so the epoch can serve as the fence.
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

-- Listings use this index.
CREATE INDEX onceflight_records_scope ON onceflight_records (scope, id);

-- Purges use this index. It omits in-progress records. Otherwise the claim would write an index
-- entry and the completion would move it, and each would have to sync one more page.
CREATE INDEX onceflight_records_expires ON onceflight_records (expires) WHERE state <> 1 AND expires IS NOT NULL;

-- The IDs of the last 1024 records that were settled while another process waited for them.
CREATE TABLE onceflight_news (
    number INTEGER PRIMARY KEY,
    id     BLOB NOT NULL
) STRICT;

-- Any statement that clears the `watched` flag adds a notification in the same transaction.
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

INSERT INTO onceflight_meta VALUES ('schema', 2);
