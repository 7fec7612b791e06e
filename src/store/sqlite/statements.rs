//! What is said to SQLite: every statement, each with named parameters.

/// The first columns of a record, as `sql/rows.rs` reads them. A record whose token or boot is damaged has no state.
macro_rules! columns {
    () => {
        concat!(
            "SELECT id, scope, key, iif(length(token) = 16 AND length(boot) = 16, state, NULL), fingerprint, epoch, attempt, iif(",
            live!(),
            ", (lease_until - :now + 999) / 1000, 0), iif(expires < 1 << 53, (",
            expires!(),
            " - :wall) * 1000, NULL), "
        )
    };
}

/// The lease has not passed.
///
/// A lease of an earlier boot has. But containers of one boot may each have an id for it. So of another id, the record's two
/// clocks decide: `expires - keep` is when the lease ends by the wall clock. A boot sets only the other clock back, and by the
/// whole uptime; whatever moves the two apart by less than half of that was no boot.
macro_rules! live {
    () => {
        "(state = 1 AND (lease_until IS NULL OR (lease_until > :now AND (boot = :boot
            OR abs(expires - keep - :wall - (lease_until - :now) / 1000000) < lease_until / 2000000))))"
    };
}

/// From when the record counts as gone, by the wall clock as it is set now.
///
/// A record of this boot has that time by the clock of the boot, too, and nobody sets that clock. `lease_until` has it in nanoseconds: for a
/// settled record the end itself, and else the end of the lease, negative if the lead was given up. `:booted` is the wall clock's time of
/// the boot. It is NULL where boots aren't told apart. Records without such a time go by `expires`.
macro_rules! expires {
    () => {
        "ifnull(iif(boot = :boot AND expires < 1 << 53,
            :booted + abs(nullif(lease_until, 0) / 1000000) + iif(state = 1, keep, 0), NULL), expires)"
    };
}

/// The record counts as gone. Never while its lease lasts: no step of the wall clock ends one.
macro_rules! expired {
    () => {
        concat!("(ifnull(", expires!(), " <= :wall, 0) AND NOT ", live!(), ")")
    };
}

#[cfg(feature = "capi-core")]
pub(super) const IS_LIVE: &str = live!();
#[cfg(feature = "capi-core")]
pub(super) const IS_EXPIRED: &str = expired!();

/// This lead's, and not settled.
macro_rules! held {
    () => {
        "epoch = :epoch AND id = :id AND token = :token AND state = 1"
    };
}

/// For programs in other languages that claim and settle in a transaction of their own, on a file that
/// a [`SqliteStore`](super::SqliteStore) has made. All in one transaction, begun with `BEGIN IMMEDIATE`.
///
/// | parameter | |
/// |-|-|
/// | `:id` | 16 bytes, [`RecordKey::id`](crate::store::RecordKey::id) |
/// | `:scope`, `:key` | bytes |
/// | `:fingerprint` | bytes, or NULL, which equals only NULL |
/// | `:token` | 16 random bytes, drawn for each claim |
/// | `:epoch` | of the lead, as `lead` gave it |
/// | `:boot` | 16 bytes that name the boot, or a container's share of it: `/proc/sys/kernel/random/boot_id` without its dashes, from hexadecimal |
/// | `:now` | `CLOCK_BOOTTIME` in nanoseconds |
/// | `:wall` | milliseconds since 1970 |
/// | `:following` | NULL, or the epoch of a flight waited for |
/// | `:take_over` | 1 or 0 |
/// | `:lease_until`, `:ends` | when the lease ends, by `:now`'s clock and by `:wall`'s; NULL: it doesn't. A lead that is settled in the transaction that claimed needs none |
/// | `:attempt`, `:checkpoint` | 1 and NULL, or as `look` says |
/// | `:keep` | milliseconds that a lost lead is remembered past its lease; NULL: for ever |
/// | `:expires` | when the response is forgotten, by `:wall`'s clock; NULL: never |
/// | `:status`, `:body` | the response: an integer of 32 bits, and bytes |
///
/// ```
/// use onceflight::store::SqliteStore;
///
/// assert!(SqliteStore::sql().purge.starts_with("DELETE FROM onceflight_records"));
/// ```
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct SqliteStatements {
    /// Sets up a connection of your own, right after it was opened, if its SQLite is older than 3.51.3. Such a one can damage the file when
    /// it copies the write-ahead log back while others write. From then on it leaves that to the tables that are in use. With `rusqlite`,
    /// your connections have this library's copy of SQLite, and need nothing.
    pub connection: &'static str,
    /// Tells in its column `verdict` what a claim is answered. No row: the key is vacant. Takes `:id`,
    /// `:token`, `:fingerprint`, `:following`, `:take_over`, `:boot`, `:now`, `:wall`.
    ///
    /// | verdict | |
    /// |-|-|
    /// | `held` | this token leads already |
    /// | `completed` | `status` and `body` are the response |
    /// | `mismatch` | in use with another fingerprint |
    /// | `in progress` | somebody leads |
    /// | `unknown` | a lead was lost, and this claim doesn't take over |
    /// | `vacant` | the caller may lead: `lead` with attempt 1 and no checkpoint |
    /// | `succeed` | the caller may lead: `lead` with attempt + 1 and the same checkpoint |
    ///
    /// Whoever gets a row compares `scope` and `key` with its own: the id is but a hash.
    pub look: &'static str,
    /// Makes the caller lead, if `look` said so in this transaction, and returns the `epoch`. Takes `:id`,
    /// `:scope`, `:key`, `:fingerprint`, `:token`, `:attempt`, `:checkpoint`, `:boot`, `:lease_until`, `:ends`, `:keep`.
    pub lead: &'static str,
    /// Completes: one row changes, or the lead is stale. Takes `:id`, `:token`, `:epoch`, `:status`,
    /// `:body`, `:expires`.
    pub complete: &'static str,
    /// Cancels, nothing having happened: one row changes, or the lead is stale. Takes `:id`, `:token`,
    /// `:epoch`. For attempt 1: a successor rolls back, or takes `abandon`, since an earlier attempt may have taken effect.
    pub cancel: &'static str,
    /// Deletes expired records, and may run whenever you like. Takes `:before`, a time by `:wall`'s clock: some seconds
    /// ago, so that those who wait still get their response; and `:max`, the most records.
    pub purge: &'static str,
    /// Gives the lead up, and leaves the attempt known to the next leader: otherwise as `cancel`.
    pub abandon: &'static str,
}

pub(super) const SQL: SqliteStatements = SqliteStatements {
    connection: CONNECTION,
    look: LOOK,
    lead: LEAD,
    complete: COMPLETE,
    cancel: CANCEL,
    purge: PURGE,
    abandon: ABANDON,
};

pub(super) const CONNECTION: &str = "PRAGMA wal_autocheckpoint = 0";

/// Copies the log back into the file, as far as nobody reads from it.
pub(super) const COPY_BACK: &str = "PRAGMA wal_checkpoint(PASSIVE)";

/// Changes nothing, and takes the write lock.
pub(super) const LOCK: &str = "UPDATE onceflight_meta SET value = value WHERE 0";

/// The record that a claim is judged by, in the columns that `sql/claim.rs` reads. No column says whether the lead before was lost, so
/// every successor counts as one that took over.
pub(super) const FIND: &str = concat!(
    "SELECT state, epoch, attempt, attempt > 1 AS taken_over, iif(length(boot) = 16, token, NULL) AS token,
        scope = :scope AND key = :key AS is_same_key, fingerprint, iif(",
    live!(),
    ", (lease_until - :now + 999) / 1000, 0) AS lease_left, ",
    expired!(),
    " AS is_expired, watched & 1 AS is_watched, watched & 2 AS is_forgotten,
        checkpoint IS NOT NULL AS has_checkpoint, checkpoint, status, body
    FROM onceflight_records WHERE id = :id"
);

/// For programs that run it themselves. It decides in the order of `rules::judge_claim`.
const LOOK: &str = concat!(
    "SELECT epoch, scope, key, fingerprint, state, token, attempt, boot, iif(live, lease_until, 0) AS lease_until, expires, watched, status,
        checkpoint, body, CASE
        WHEN state = 1 AND token = :token THEN 'held'
        WHEN state = 2 AND same AND (NOT expired OR ifnull(epoch >= :following, 0)) THEN 'completed'
        WHEN expired THEN 'vacant'
        WHEN NOT same AND (state <> 3 OR checkpoint IS NOT NULL) THEN 'mismatch'
        WHEN live THEN 'in progress'
        WHEN NOT same THEN 'vacant'
        WHEN state = 1 AND NOT :take_over THEN 'unknown'
        ELSE 'succeed' END AS verdict
    FROM (SELECT *, fingerprint IS :fingerprint AS same, ",
    live!(),
    " AS live, ifnull(expires <= :wall, 0) AND NOT ",
    live!(),
    " AS expired FROM onceflight_records WHERE id = :id)"
);

pub(super) const LEAD: &str = "INSERT OR REPLACE INTO onceflight_records
    (id, scope, key, fingerprint, state, token, attempt, checkpoint, boot, lease_until, keep, expires)
    VALUES (:id, :scope, :key, :fingerprint, 1, :token, :attempt, :checkpoint, :boot, :lease_until, :keep,
        :ends + :keep)
    RETURNING epoch";

/// Somebody waits for this one, which was just seen in progress.
pub(super) const MARK: &str =
    "UPDATE onceflight_records SET watched = watched | 1 WHERE id = :id AND state = 1";

/// Its response will be for those alone who waited before.
pub(super) const FORGET_LEAD: &str =
    "UPDATE onceflight_records SET watched = watched | 2 WHERE id = :id AND state = 1";

pub(super) const RENEW: &str = concat!(
    "UPDATE onceflight_records SET boot = :boot, lease_until = :lease_until, expires = :ends + keep WHERE ",
    held!()
);

pub(super) const CHECKPOINT: &str =
    concat!("UPDATE onceflight_records SET checkpoint = :data WHERE ", held!());

/// `:until` is `:expires` by the clock of the boot.
pub(super) const SETTLE: &str = concat!(
    "UPDATE onceflight_records SET state = 2, status = :status, body = :body, checkpoint = NULL, boot = :boot,
        lease_until = iif(watched > 1, :now, :until), expires = iif(watched > 1, :wall, :expires), watched = 0 WHERE ",
    held!()
);

/// The same for programs that run it themselves: the response is kept by the wall clock alone.
const COMPLETE: &str = concat!(
    "UPDATE onceflight_records SET state = 2, status = :status, body = :body, checkpoint = NULL,
        lease_until = NULL, expires = iif(watched > 1, strftime('%s', 'now') * 1000, :expires), watched = 0 WHERE ",
    held!()
);

/// The lease is over, whichever clock one asks. The token goes: a renewal that was under way must not revive the lead.
macro_rules! over {
    () => {
        "token = zeroblob(16), boot = :boot, lease_until = -:now, watched = 0, expires = :wall + keep"
    };
}

pub(super) const GIVE_UP: &str =
    concat!("UPDATE onceflight_records SET ", over!(), " WHERE ", held!());

/// The same for programs that run it themselves.
const ABANDON: &str = concat!(
    "UPDATE onceflight_records SET token = zeroblob(16), lease_until = 0, watched = 0,
        expires = CAST(round((julianday('now') - 2440587.5) * 86400000) AS INTEGER) + keep WHERE ",
    held!()
);

/// The same for a claim that no caller knows of: the next lead has its attempt.
pub(super) const WITHDRAW: &str =
    concat!("UPDATE onceflight_records SET ", over!(), ", attempt = attempt - 1 WHERE ", held!());

/// Cancels where something stays for a successor.
pub(super) const HAND_ON: &str = concat!(
    "UPDATE onceflight_records SET state = 3, boot = :boot, lease_until = :until, expires = :expires, watched = 0 WHERE ",
    held!(),
    " AND (:successor OR watched & 1 OR checkpoint IS NOT NULL)"
);

pub(super) const CANCEL: &str = concat!("DELETE FROM onceflight_records WHERE ", held!());

/// Which lead a record is of: asked where a statement found none to change.
pub(super) const HOLDER: &str =
    "SELECT token, epoch, state, attempt FROM onceflight_records WHERE id = :id";

pub(super) const CLAIMED: &str =
    "SELECT token, epoch, state, attempt FROM onceflight_records WHERE id = :id AND token = :token";

pub(super) const FORGET: &str = concat!(
    "DELETE FROM onceflight_records WHERE id = :id AND state <> 1 RETURNING ifnull(",
    expires!(),
    " > :wall, 1)"
);

/// Of that id alone: the way out for one that is corrupt.
pub(super) const EVICT: &str = "DELETE FROM onceflight_records WHERE id = :id";

pub(super) const READ: &str = concat!(
    columns!(),
    "status, body, checkpoint FROM onceflight_records WHERE id = :id AND NOT ",
    expired!()
);

/// A page of a scope, without responses and checkpoints.
pub(super) const LIST: &str = concat!(
    columns!(),
    "NULL, NULL, NULL FROM onceflight_records WHERE scope = :scope AND id > :after AND NOT ",
    expired!(),
    " ORDER BY id LIMIT :max"
);

/// What waits for a decision: leads that were lost and are remembered for ever, and responses of `onceflight::http` that say so.
pub(super) const UNDECIDED: &str = concat!(
    "SELECT id, scope, key, attempt, iif(state = 1, min(:wall - (expires - keep), 1 << 53) * 1000, NULL), substr(checkpoint, 1, 2000)
    FROM onceflight_records WHERE state = 1 AND ifnull(keep, 1 << 53) >= 1 << 53 AND NOT ",
    live!(),
    " OR status = 409 AND instr(body, CAST('onceflight-keep' AS BLOB)) AND NOT ",
    expired!(),
    " ORDER BY epoch LIMIT :max"
);

/// What was settled and expired before `:before`, some seconds ago.
pub(super) const PURGE: &str = "DELETE FROM onceflight_records WHERE epoch IN
    (SELECT epoch FROM onceflight_records WHERE state <> 1 AND expires <= :before LIMIT :max)";

/// The same for a table's own purge. Records that somebody in another process may still ask for are among the news: they
/// stay until `:before`, all others until `:soon`.
pub(super) const DROP_SETTLED: &str = concat!(
    "DELETE FROM onceflight_records WHERE epoch IN (SELECT epoch FROM onceflight_records WHERE state <> 1 AND expires <= :soon AND ",
    expires!(),
    " <= iif(id IN (SELECT id FROM onceflight_news), :before, :soon) LIMIT :max)"
);

/// Records that were written before the wall clock was set: of the next `:most` after `:after`.
macro_rules! misdated {
    () => {
        concat!(
            "SELECT epoch FROM (SELECT * FROM onceflight_records WHERE epoch > :after ORDER BY epoch LIMIT :most) WHERE abs(expires - ",
            expires!(),
            ") > 10000"
        )
    };
}

pub(super) const MISDATED: &str = misdated!();

/// Gives them the time that the wall clock has now: after the next boot, there is no other.
pub(super) const REDATE: &str = concat!(
    "UPDATE onceflight_records SET expires = ",
    expires!(),
    " WHERE epoch IN (",
    misdated!(),
    ")"
);

/// The same for the latest records, where no table walks through all of them.
pub(super) const REDATE_LATEST: &str = concat!(
    "UPDATE onceflight_records SET expires = ",
    expires!(),
    " WHERE epoch > (SELECT max(epoch) - 4096 FROM onceflight_records) AND abs(expires - ",
    expires!(),
    ") > 10000"
);

/// The same of lost leads, which stand in no index: of the next `:most` records after `:after`.
pub(super) const LOST_LEADS: &str = concat!(
    "SELECT epoch FROM (SELECT * FROM onceflight_records WHERE epoch > :after ORDER BY epoch LIMIT :most) WHERE ",
    expires!(),
    " <= :before AND NOT ",
    live!(),
    " AND state = 1"
);

/// One of them, unless it has changed meanwhile.
pub(super) const PURGE_LEAD: &str = concat!(
    "DELETE FROM onceflight_records WHERE epoch = :epoch AND ",
    expires!(),
    " <= :before AND NOT ",
    live!(),
    " AND state = 1"
);

/// How many there are for [`PURGE`], up to `:most`.
pub(super) const COUNT_EXPIRED: &str = "SELECT count(*) FROM
    (SELECT 1 FROM onceflight_records WHERE state <> 1 AND expires <= :before LIMIT :most)";

/// What an application may have tied to the records: triggers, and foreign keys.
pub(super) const TIED: &str = "SELECT 1 FROM sqlite_schema WHERE type = 'trigger' AND lower(tbl_name) = 'onceflight_records'
        AND name NOT IN ('onceflight_settled', 'onceflight_dropped')
    UNION ALL SELECT 1 FROM sqlite_schema AS tables JOIN pragma_foreign_key_list(tables.name) AS keys
        WHERE tables.type = 'table' AND lower(keys.\"table\") = 'onceflight_records'";

pub(super) const LAST_EPOCH: &str = "SELECT ifnull(max(epoch), 0) FROM onceflight_records";

/// What [`PURGE`] would leave of the records up to `:last`.
pub(super) const KEPT: &str = concat!(
    "SELECT epoch FROM onceflight_records WHERE epoch <= :last AND (state = 1 OR ifnull(",
    expires!(),
    " > :before, 1)) LIMIT :most"
);

/// Where a sweep puts what stays.
pub(super) const MAKE_ASIDE: &str = "DROP TABLE IF EXISTS temp.onceflight_aside;
    CREATE TEMP TABLE onceflight_aside AS SELECT * FROM main.onceflight_records WHERE 0";
pub(super) const PUT_ASIDE: &str =
    "INSERT INTO temp.onceflight_aside SELECT * FROM main.onceflight_records WHERE epoch = ?1";
pub(super) const PUT_NEW_ASIDE: &str =
    "INSERT INTO temp.onceflight_aside SELECT * FROM main.onceflight_records WHERE epoch > ?1";
pub(super) const EMPTY: &str = "DELETE FROM main.onceflight_records";
pub(super) const PUT_BACK: &str =
    "INSERT INTO main.onceflight_records SELECT * FROM temp.onceflight_aside";
pub(super) const DROP_ASIDE: &str = "DROP TABLE temp.onceflight_aside";

/// Up to where those `:most` are; no row if there are fewer.
pub(super) const LOOKED_AT: &str = "SELECT epoch FROM onceflight_records WHERE epoch > :after
    ORDER BY epoch LIMIT 1 OFFSET :most - 1";

pub(super) const LAST_NEWS: &str = "SELECT ifnull(max(number), 0) FROM onceflight_news";

pub(super) const NEWS: &str =
    "SELECT number, id FROM onceflight_news WHERE number > :read ORDER BY number";
