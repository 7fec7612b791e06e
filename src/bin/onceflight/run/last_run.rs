//! The record of a job's last run, which keeps the job in the list of `inspect` after its result
//! has expired or was not cached. It never affects whether a job runs.
//!
//! The record has the job's key in a separate scope. Its response is a JSON object, and its status
//! is the exit code. Other versions of the program read this format, so members can be added, but
//! must not be changed or removed.

use std::time::Duration;

use onceflight::store::{Claim, Claimed, Held, Record, RecordKey, Token};
use onceflight::{Error, Response};
use serde_json::{Value, json};

use super::record::{Run, decode_time};
use super::{STORE_TIMEOUT, Slot, after, options};
use crate::command;

pub const SCOPE: &str = "onceflight-run: last";

/// How long a job stays in the list after its last run.
pub const RETENTION: Duration = Duration::from_hours(7 * 24);

const FORMAT: u64 = 1;

/// A run that has ended, without its output.
pub struct LastRun {
    pub code: u8,
    /// Whether the job was interrupted or could not be started, so that it has no result.
    pub is_cancelled: bool,
    pub host: String,
    /// When the job started, in seconds since 1970.
    pub since: i64,
    pub ended: i64,
}

/// Returns the key under which the last run of `job` is recorded.
pub fn key_of(job: &RecordKey) -> Result<RecordKey, Error> {
    RecordKey::new(SCOPE, job.key())
}

impl LastRun {
    pub(super) fn completed(run: &Run, code: u8) -> Self {
        Self {
            code,
            is_cancelled: false,
            host: run.host.clone(),
            since: run.since,
            ended: run.ended.unwrap_or_else(options::now),
        }
    }

    pub(super) fn cancelled(run: &Run, code: u8) -> Self {
        Self { is_cancelled: true, ..Self::completed(run, code) }
    }

    /// Replaces the job's previous record in one attempt. Does nothing if another command is
    /// writing the record at the same moment.
    pub(super) fn write(&self, slot: &Slot) -> Result<(), Error> {
        let key = key_of(&slot.key)?;
        let token = Token::draw()?;
        let deadline = after(STORE_TIMEOUT);
        let claim = Claim {
            following: Some(Claim::REPLACING),
            ..command::internal_claim(token, STORE_TIMEOUT)
        };
        if let Claimed::Lead(grant) = slot.store.claim(&key, &claim, deadline)? {
            let held = Held { token, epoch: grant.epoch };
            let _ = slot.store.complete(&key, held, &self.encode(), RETENTION, deadline)?;
        }
        Ok(())
    }

    fn encode(&self) -> Response {
        let object = json!({
            "last_run": FORMAT,
            "cancelled": self.is_cancelled,
            "host": self.host,
            "since": self.since,
            "ended": self.ended,
        });
        Response::new(self.code.into(), object.to_string().as_bytes())
    }

    /// Returns `None` while the record is being written, or if it has an unknown format.
    pub fn decode(record: &Record) -> Option<Self> {
        let response = record.response.as_ref()?;
        let object: Value = serde_json::from_slice(response.data()).ok()?;
        if object["last_run"] != FORMAT {
            return None;
        }
        Some(Self {
            code: response.status().try_into().ok()?,
            is_cancelled: object["cancelled"] == true,
            host: object["host"].as_str()?.into(),
            since: decode_time(&object["since"])?,
            ended: decode_time(&object["ended"])?,
        })
    }
}
