//! The verbs, on any connection to a file with our tables: the store's own, or a caller's in the
//! middle of his transaction.
//!
//! What writes runs in a transaction that has had the write lock since its start: so what a look finds
//! is still so when the next statement acts on it, and the times are not older than the lock. Or in one
//! that takes the lock with its first change, and fails if anybody has written since its look; its times
//! are a moment older than the lock then, and nobody waits for that there.

use std::time::Duration;

use rusqlite::{Connection, OptionalExtension, named_params};

use super::fault::SqliteFault;
use super::row::{self, RecordRow};
use super::statements as sql;
use super::times::{self, Times};
use crate::store::rules::judge_settle;
use crate::store::sql::claim::{Found, Next};
use crate::store::{
    Claim, Claimed, Grant, Held, Record, RecordId, RecordKey, RecordState, Release, Response,
    Settled, Token, Undecided,
};

pub(super) struct RecordVerbs<'a> {
    pub(super) db: &'a Connection,
    pub(super) times: Times,
}

/// What a claim is answered, as the record stands.
pub(super) enum Look {
    Answer(Claimed),
    /// The same, once the record has the mark that somebody waits.
    Mark(Claimed),
    /// The caller may lead.
    Vacant(Succession),
}

/// What a new lead takes over from the one before it.
pub(super) struct Succession {
    attempt: u32,
    checkpoint: Option<Box<[u8]>>,
    lost: bool,
}

impl Succession {
    const NONE: Self = Self { attempt: 1, checkpoint: None, lost: false };
}

impl RecordVerbs<'_> {
    /// The same at the present time.
    pub(super) fn now(&self) -> Self {
        let waited = self.times.waited;
        Self { db: self.db, times: Times { waited, ..Times::now(self.times.boot) } }
    }

    /// Looks and acts on it. In a transaction that has the write lock.
    pub(super) fn claim(&self, key: &RecordKey, claim: &Claim<'_>) -> Result<Claimed, SqliteFault> {
        self.act(key, claim, self.look(key, claim)?)
    }

    /// On what a look in this transaction has found.
    pub(super) fn act(
        &self,
        key: &RecordKey,
        claim: &Claim<'_>,
        found: Look,
    ) -> Result<Claimed, SqliteFault> {
        match found {
            Look::Answer(claimed) => Ok(claimed),
            Look::Mark(claimed) => {
                self.db.prepare_cached(sql::MARK)?.execute(named_params! {":id": key.id().0})?;
                Ok(claimed)
            }
            Look::Vacant(succession) => self.lead(key, claim, succession),
        }
    }

    /// Takes the write lock, where the caller's transaction hasn't yet: a look without it would be at a
    /// snapshot that nothing may be written to once another has written.
    pub(super) fn lock(&self) -> Result<(), SqliteFault> {
        self.db.prepare_cached(sql::LOCK)?.execute([])?;
        Ok(())
    }

    /// What a claim would be answered.
    pub(super) fn look(&self, key: &RecordKey, claim: &Claim<'_>) -> Result<Look, SqliteFault> {
        let late = self.times.delay_of_heartbeats(claim.lease);
        let mut statement = self.db.prepare_cached(sql::FIND)?;
        let mut rows = statement.query(named_params! {
            ":id": key.id().0,
            ":scope": key.scope(),
            ":key": key.key(),
            ":boot": self.times.boot,
            ":booted": self.times.booted(),
            ":now": (self.times.uptime - late).max(0), // an abandoned lead has a lease until 0 at most
            ":wall": self.times.wall,
        })?;
        let Some(row) = rows.next()? else { return Ok(Look::Vacant(Succession::NONE)) };
        let found = Found::of(row, key.id())?;
        // A heartbeat that was late comes by then.
        let patient = |claimed| match claimed {
            Claimed::InProgress { epoch, .. } if late > 0 => {
                Claimed::InProgress { epoch, lease_left: claim.lease.map(|lease| lease / 4) }
            }
            claimed => claimed,
        };
        Ok(match found.judge(claim)? {
            Next::Answer(claimed) => Look::Answer(patient(claimed)),
            Next::Watch(claimed) => Look::Mark(patient(claimed)),
            Next::Replace { succeeds: false } => Look::Vacant(Succession::NONE),
            Next::Replace { succeeds: true } => Look::Vacant(Succession {
                attempt: found.attempt.saturating_add(1),
                checkpoint: found.checkpoint()?,
                lost: found.standing.state == RecordState::InProgress,
            }),
        })
    }

    fn lead(
        &self,
        key: &RecordKey,
        claim: &Claim<'_>,
        from: Succession,
    ) -> Result<Claimed, SqliteFault> {
        let epoch: i64 = self.db.prepare_cached(sql::LEAD)?.query_row(
            named_params! {
                ":id": key.id().0,
                ":scope": key.scope(),
                ":key": key.key(),
                ":fingerprint": claim.fingerprint,
                ":token": claim.token.0,
                ":attempt": from.attempt,
                ":checkpoint": from.checkpoint,
                ":boot": self.times.boot,
                ":lease_until": self.times.lease_until(claim.lease),
                ":ends": self.times.wall_after(claim.lease),
                // A number in any case: the record then has the end of its lease by both clocks.
                ":keep": claim.keep.and_then(times::millis).unwrap_or(times::LONGEST),
            },
            |row| row.get(0),
        )?;
        let Succession { attempt, checkpoint, lost } = from;
        let epoch = row::epoch_of(epoch, key.id())?;
        Ok(Claimed::Lead(Grant { epoch, attempt, checkpoint, taken_over: lost }))
    }

    pub(super) fn renew(
        &self,
        key: &RecordKey,
        held: Held,
        lease: Option<Duration>,
    ) -> Result<Settled, SqliteFault> {
        let changed = self.db.prepare_cached(sql::RENEW)?.execute(named_params! {
            ":id": key.id().0,
            ":token": held.token.0,
            ":epoch": sqlite_epoch(held.epoch),
            ":boot": self.times.boot,
            ":lease_until": self.times.lease_until(lease),
            ":ends": self.times.wall_after(lease),
        })?;
        Ok(if changed == 1 { Settled::Done } else { Settled::Stale })
    }

    pub(super) fn checkpoint(
        &self,
        key: &RecordKey,
        held: Held,
        data: &[u8],
    ) -> Result<Settled, SqliteFault> {
        let changed = self.db.prepare_cached(sql::CHECKPOINT)?.execute(named_params! {
            ":id": key.id().0,
            ":token": held.token.0,
            ":epoch": sqlite_epoch(held.epoch),
            ":data": data,
        })?;
        Ok(if changed == 1 { Settled::Done } else { Settled::Stale })
    }

    pub(super) fn complete(
        &self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
    ) -> Result<Settled, SqliteFault> {
        let changed = self.db.prepare_cached(sql::SETTLE)?.execute(named_params! {
            ":id": key.id().0,
            ":token": held.token.0,
            ":epoch": sqlite_epoch(held.epoch),
            ":status": response.status(),
            ":body": response.data(),
            ":boot": self.times.boot,
            ":now": self.times.uptime,
            ":wall": self.times.wall,
            ":until": self.times.lease_until(Some(ttl)),
            ":expires": self.times.wall_after(Some(ttl)),
        })?;
        if changed == 1 { Ok(Settled::Done) } else { self.again(key, held, RecordState::Completed) }
    }

    pub(super) fn release(
        &self,
        key: &RecordKey,
        held: Held,
        release: Release,
    ) -> Result<Settled, SqliteFault> {
        let (id, token, epoch) = (key.id().0, held.token.0, sqlite_epoch(held.epoch));
        let changed = match release {
            Release::Abandon => self.db.prepare_cached(sql::GIVE_UP)?.execute(named_params! {
                ":id": id, ":token": token, ":epoch": epoch,
                ":boot": self.times.boot, ":now": self.times.uptime, ":wall": self.times.wall,
            })?,
            Release::Cancel { successor, keep } => {
                let handed_on = self.db.prepare_cached(sql::HAND_ON)?.execute(named_params! {
                    ":id": id, ":token": token, ":epoch": epoch,
                    ":successor": successor,
                    ":boot": self.times.boot,
                    ":until": self.times.lease_until(Some(keep)),
                    ":expires": self.times.wall_after(Some(keep)),
                })?;
                if handed_on == 1 {
                    handed_on
                } else {
                    self.db.prepare_cached(sql::CANCEL)?.execute(named_params! {
                        ":id": id, ":token": token, ":epoch": epoch,
                    })?
                }
            }
        };
        if changed == 1 { Ok(Settled::Done) } else { self.again(key, held, RecordState::Released) }
    }

    /// Nothing was changed. Did an earlier call of this lead reach the goal?
    fn again(
        &self,
        key: &RecordKey,
        held: Held,
        goal: RecordState,
    ) -> Result<Settled, SqliteFault> {
        Ok(judge_settle(held, goal, self.holder(key.id())?).unwrap_or(Settled::Stale))
    }

    fn holder(&self, id: RecordId) -> Result<Option<(Held, RecordState)>, SqliteFault> {
        let mut statement = self.db.prepare_cached(sql::HOLDER)?;
        let mut rows = statement.query(named_params! {":id": id.0})?;
        Ok(match rows.next()? {
            Some(row) => Some(row::holder(row, id)?),
            None => None,
        })
    }

    pub(super) fn withdraw(&self, key: &RecordKey, token: Token) -> Result<(), SqliteFault> {
        let parameters = named_params! {":id": key.id().0, ":token": token.0};
        let claimed = self
            .db
            .prepare_cached(sql::CLAIMED)?
            .query_row(parameters, |row| Ok((row.get::<_, i64>(0)?, row.get(1)?)));
        if let Some((epoch, attempt)) = claimed.optional()? {
            let held = Held { token, epoch: epoch.cast_unsigned() };
            if attempt > 1 {
                self.db.prepare_cached(sql::WITHDRAW)?.execute(named_params! {
                    ":id": key.id().0, ":token": token.0, ":epoch": epoch,
                    ":boot": self.times.boot, ":now": self.times.uptime, ":wall": self.times.wall,
                })?;
            } else {
                let _ = self.release(key, held, Release::of_withdrawn(attempt))?;
            }
        }
        Ok(())
    }

    pub(super) fn forget(&self, key: &RecordKey) -> Result<bool, SqliteFault> {
        let id = named_params! {":id": key.id().0};
        if self.db.prepare_cached(sql::FORGET_LEAD)?.execute(id)? == 1 {
            return Ok(false);
        }
        let parameters = named_params! {
            ":id": key.id().0,
            ":boot": self.times.boot,
            ":booted": self.times.booted(),
            ":wall": self.times.wall,
        };
        let lasted = self.db.prepare_cached(sql::FORGET)?.query_row(parameters, |row| row.get(0));
        Ok(lasted.optional()?.unwrap_or(false))
    }

    pub(super) fn evict(&self, key: &RecordKey) -> Result<bool, SqliteFault> {
        let changed =
            self.db.prepare_cached(sql::EVICT)?.execute(named_params! {":id": key.id().0})?;
        Ok(changed == 1)
    }

    pub(super) fn read(&self, key: &RecordKey) -> Result<Option<Record>, SqliteFault> {
        let mut statement = self.db.prepare_cached(sql::READ)?;
        let mut rows = statement.query(named_params! {
            ":id": key.id().0,
            ":boot": self.times.boot,
            ":booted": self.times.booted(),
            ":now": self.times.uptime,
            ":wall": self.times.wall,
        })?;
        Ok(match rows.next()? {
            Some(row) => Some(RecordRow::of(row, key)?.record(&self.times, true)?),
            None => None,
        })
    }

    pub(super) fn undecided(&self, max: usize) -> Result<Vec<Undecided>, SqliteFault> {
        let mut statement = self.db.prepare_cached(sql::UNDECIDED)?;
        let mut rows = statement.query(named_params! {
            ":max": i64::try_from(max).unwrap_or(i64::MAX),
            ":boot": self.times.boot,
            ":booted": self.times.booted(),
            ":now": self.times.uptime,
            ":wall": self.times.wall,
        })?;
        let mut found = Vec::new();
        while let Some(row) = rows.next()? {
            found.push(row::undecided(row)?);
        }
        Ok(found)
    }

    pub(super) fn list(
        &self,
        scope: &[u8],
        after: Option<RecordId>,
        max: usize,
    ) -> Result<Vec<Record>, SqliteFault> {
        let mut statement = self.db.prepare_cached(sql::LIST)?;
        let mut rows = statement.query(named_params! {
            ":scope": scope,
            // No bytes come before all others.
            ":after": after.as_ref().map_or(&[][..], |id| &id.0),
            ":max": i64::try_from(max).unwrap_or(i64::MAX),
            ":boot": self.times.boot,
            ":booted": self.times.booted(),
            ":now": self.times.uptime,
            ":wall": self.times.wall,
        })?;
        let mut records = Vec::new();
        while let Some(row) = rows.next()? {
            records.push(RecordRow::listed(row)?.record(&self.times, false)?);
        }
        Ok(records)
    }
}

/// An epoch as SQLite's integer. One that no lead was ever given finds none.
fn sqlite_epoch(epoch: u64) -> i64 {
    i64::try_from(epoch).unwrap_or(i64::MAX)
}
