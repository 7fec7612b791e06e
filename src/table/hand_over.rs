//! For callers that may share a key although their fingerprints differ: see `idempotency/claim/unique.rs`.

use super::begin::{Query, find};
use super::entry::{Content, StoredKey, StoredResponse};
use super::flight::FlightStage;
use super::index::folded;
use super::table::MemoryTable;
use crate::error::ErrorKind;

impl<K: StoredKey, R: StoredResponse> MemoryTable<K, R> {
    /// The fingerprint of a key that is in use, and whether its work is done.
    pub fn fingerprint_of<Q: Query<K>>(&self, query: Q) -> Option<(Vec<u8>, bool)> {
        let hash = folded(query.hash());
        let mut bucket = self.index.lock(hash);
        let slot = find(&bucket, hash, query)?;
        let entry = bucket.entry(slot);
        Some((entry.fingerprint().unwrap_or_default().to_vec(), entry.flight().is_none()))
    }

    /// Gives a key another fingerprint, if it has that one and its leader was lost.
    ///
    /// # Errors
    /// `Timeout`: it has a leader, or has changed. `Unknown`: it has a checkpoint, which is for no other caller.
    pub fn hand_over<Q: Query<K>>(
        &self,
        query: Q,
        from: &[u8],
        to: &[u8],
    ) -> Result<(), ErrorKind> {
        let hash = folded(query.hash());
        let mut bucket = self.index.lock(hash);
        let slot = find(&bucket, hash, query).ok_or(ErrorKind::Timeout)?;
        let Content::Flight(flight, Some(extras)) = &mut bucket.entry(slot).content else {
            return Err(ErrorKind::Timeout);
        };
        let is_lost = flight.stage() == FlightStage::Lost;
        let fingerprint = extras.fingerprint.as_mut().filter(|it| is_lost && ***it == *from);
        let fingerprint = fingerprint.ok_or(ErrorKind::Timeout)?;
        if extras.checkpoint.is_some() {
            return Err(ErrorKind::Unknown);
        }
        *fingerprint = to.into();
        Ok(())
    }
}
