-- Creates the tables of schema version 1. DDL is not transactional, so every statement can be
-- repeated. The procedure contains semicolons, so the `mysql` client needs this line first:
-- DELIMITER $$

CREATE TABLE IF NOT EXISTS onceflight_records (
    id binary(16) NOT NULL PRIMARY KEY,     -- the hash of scope and key
    scope varbinary(1024) NOT NULL,
    `key` longblob NOT NULL,
    fingerprint longblob,
    state tinyint NOT NULL,                 -- 1 in progress, 2 completed, 3 released, 4 tombstone
    token binary(16) NOT NULL,              -- identifies the claim; zeros if abandoned
    epoch bigint NOT NULL AUTO_INCREMENT,
    attempt int NOT NULL,
    taken_over boolean NOT NULL,            -- whether the previous lead was lost
    lease_until bigint NOT NULL,            -- Unix time in microseconds; the maximum means no lease
    keep bigint,                            -- retention of a lost lead after its lease; NULL for no expiry
    expires_at bigint NOT NULL,             -- Unix time in microseconds; the maximum means never
    status int,
    body longblob,
    checkpoint longblob,
    watched boolean NOT NULL,               -- whether another process waits
    created_at datetime(6) NOT NULL,        -- when the flight began, in UTC
    KEY onceflight_records_by_epoch (epoch),
    KEY onceflight_records_by_scope (scope, id),
    KEY onceflight_records_by_expiry (expires_at)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC AUTO_INCREMENT = {epoch};

CREATE TABLE IF NOT EXISTS onceflight_schema (version int NOT NULL PRIMARY KEY) ENGINE = InnoDB;
INSERT IGNORE INTO onceflight_schema VALUES (1);
