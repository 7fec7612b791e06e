//! For callers that may share a key although their fingerprints differ: see `http/hook/unique.rs`.

use super::begin::Query;
use super::entry::{Entry, StoredKey, StoredResponse};
use super::flight::FlightStage;
use super::shards::folded;
use super::table::MemoryTable;
use crate::error::ErrorKind;

impl<K: StoredKey, R: StoredResponse> MemoryTable<K, R> {
    /// The fingerprint of a key that is in use, and whether its work is done.
    pub fn fingerprint_of<Q: Query<K>>(&self, query: Q) -> Option<(Vec<u8>, bool)> {
        let hash = folded(query.hash());
        let mut shard = self.shards.lock(hash);
        let kept = shard.kept_for(hash, query).filter(|(_, kept)| kept.lasting().is_none());
        if let Some((_, kept)) = kept {
            return Some((kept.fingerprint().unwrap_or_default().to_vec(), true));
        }
        let slot = shard.flight_for(hash, query)?;
        Some((shard.entries.at(slot).fingerprint().unwrap_or_default().to_vec(), false))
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
        let mut shard = self.shards.lock(hash);
        let slot = shard.flight_for(hash, query).ok_or(ErrorKind::Timeout)?;
        let Entry { flight, extras: Some(extras), .. } = shard.entries.at(slot) else {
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
