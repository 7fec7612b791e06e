//! The methods of [`Store`](crate::store::Store), as requests of a [`Call`].
//!
//! Every request is `async`, so that no member of a batch can block the others. A request for a
//! record is posted first, and any other request waits for a thread.

#![allow(clippy::disallowed_methods, reason = "this is the one place that calls the store")]

use std::time::Duration;

use super::Call;
use super::call::Access::{Read, Write};
use crate::error::{Error, ErrorKind};
use crate::store::api::call_context;
use crate::store::api::request::{self, Answer, Operation, OwnedClaim, Request};
use crate::store::{
    Claim, Claimed, Completion, Held, News, Record, RecordId, RecordKey, Release, Response,
    Settled, Token, Undecided,
};

/// Implements the requests that concern no single record.
macro_rules! queries {
    ($(fn $method:ident($($name:ident: $type:ty),*) -> $output:ty;)*) => {$(
        pub async fn $method(&self, $($name: $type),*) -> Result<$output, Error> {
            self.wait_for_thread().await;
            let result = self.send(Read, |store, deadline| store.$method($($name,)* deadline));
            self.record_health(Read, &result);
            result
        }
    )*};
}

/// Implements the requests for a record that have neither a batch method nor a rule of their own.
macro_rules! unbatched {
    ($($access:ident fn $method:ident($($name:ident: $type:ty),*) -> $output:ty;)*) => {$(
        pub async fn $method(&self, key: &RecordKey, $($name: $type),*) -> Result<$output, Error> {
            self.share(key, || Operation::Unbatched).await?;
            self.single(key, $access, |store, deadline| store.$method(key, $($name,)* deadline))
        }
    )*};
}

impl Call<'_> {
    queries! {
        fn list(scope: &[u8], after: Option<RecordId>, max: usize) -> Vec<Record>;
        fn list_one_of(scopes: &[&[u8]], position: usize, after: Option<RecordId>, max: usize) -> Vec<Record>;
        fn undecided(max: usize) -> Vec<Undecided>;
        fn listen() -> Box<dyn News>;
    }

    #[cfg(feature = "capi-core")]
    queries! {
        fn some(scopes: &[&[u8]], max: usize) -> Vec<Record>;
    }

    #[cfg(feature = "http")]
    queries! {
        fn is_empty() -> bool;
    }

    unbatched! {
        Write fn checkpoint(held: Held, data: &[u8]) -> Settled;
        Write fn forget() -> bool;
        Read fn read_without_payload() -> Option<Record>;
    }

    pub async fn claim(&self, key: &RecordKey, claim: &Claim<'_>) -> Result<Claimed, Error> {
        if let Some(Answer::Claimed(claimed)) =
            self.share(key, || Operation::Claim(OwnedClaim::new(claim))).await?
        {
            return Ok(claimed);
        }
        self.admit(key, claim.following.is_none(), || {
            self.single(key, Write, |store, deadline| store.claim(key, claim, deadline))
        })
    }

    pub async fn renew(
        &self,
        key: &RecordKey,
        held: Held,
        lease: Option<Duration>,
    ) -> Result<Settled, Error> {
        if self.share(key, || Operation::Renew { held, lease }).await?.is_some() {
            return Ok(Settled::Done);
        }
        let result =
            self.single(key, Write, |store, deadline| store.renew(key, held, lease, deadline));
        self.record_heartbeat(key, &result);
        result
    }

    /// Renews leads of one server. A lead without a successful result needs a request of its own.
    pub async fn renew_many(
        &self,
        leads: &[(&RecordKey, Held)],
        lease: Option<Duration>,
    ) -> Result<Vec<bool>, Error> {
        let Some((key, _)) = leads.first() else { return Ok(Vec::new()) };
        self.wait_for_thread().await;
        let result = self.batch(Write, |store, deadline| store.renew_many(leads, lease, deadline));
        self.record_heartbeat(key, &result);
        result
    }

    pub async fn complete(
        &self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
    ) -> Result<Settled, Error> {
        if self
            .share(key, || Operation::Complete { held, response: response.clone(), ttl })
            .await?
            .is_some()
        {
            return Ok(Settled::Done);
        }
        self.single(key, Write, |store, deadline| {
            let complete = || store.complete(key, held, response, ttl, deadline);
            let (settled, is_forgotten) = call_context::detect_forget(key.id(), complete);
            self.set_forgotten(is_forgotten.then(|| key.id()));
            settled
        })
    }

    /// Sends completions of distinct records in one round trip, if one server has them all. Returns
    /// whether each has succeeded. The others need a request of their own.
    pub async fn complete_together(
        &self,
        completions: &[Completion<'_>],
    ) -> Result<Vec<bool>, Error> {
        let mut servers = completions.iter().map(|completion| self.calls.server_of(completion.key));
        let first_server = servers.next();
        if completions.len() < 2 || servers.any(|server| Some(server) != first_server) {
            return Ok(vec![false; completions.len()]);
        }
        let requests = completions.iter().map(|&Completion { key, held, response, ttl }| {
            self.posted(key, Operation::Complete { held, response: response.clone(), ttl })
        });
        let answers = self.share_all(requests.collect()).await;
        answers.into_iter().map(|answer| Ok(answer.transpose()?.is_some())).collect()
    }

    pub async fn release(
        &self,
        key: &RecordKey,
        held: Held,
        release: Release,
    ) -> Result<Settled, Error> {
        let settled = match self.share(key, || Operation::Release { held, release }).await? {
            Some(_) => Settled::Done,
            None => self.single(key, Write, |store, deadline| {
                store.release(key, held, release, deadline)
            })?,
        };
        self.calls.record_release();
        Ok(settled)
    }

    pub async fn withdraw(&self, key: &RecordKey, token: Token) -> Result<(), Error> {
        self.share(key, || Operation::Unbatched).await?;
        self.single(key, Write, |store, deadline| store.withdraw(key, token, deadline))?;
        self.calls.record_release();
        Ok(())
    }

    pub async fn evict(&self, key: &RecordKey) -> Result<bool, Error> {
        if let Some(Answer::Evicted(existed)) = self.share(key, || Operation::Evict).await? {
            return Ok(existed);
        }
        self.single(key, Write, |store, deadline| store.evict(key, deadline))
    }

    pub async fn read(&self, key: &RecordKey) -> Result<Option<Record>, Error> {
        if let Some(Answer::Record(record)) = self.share(key, || Operation::Read).await? {
            return Ok(record.map(|record| *record));
        }
        self.single(key, Read, |store, deadline| store.read(key, deadline))
    }

    /// Reads distinct records in one round trip for each server.
    pub async fn read_all(&self, keys: &[&RecordKey]) -> Vec<Result<Option<Record>, Error>> {
        let requests = keys.iter().map(|key| self.posted(key, Operation::Read)).collect();
        let mut results = Vec::new();
        let mut outage: Option<Error> = None;
        for (key, answer) in keys.iter().zip(self.share_all(requests).await) {
            results.push(match (answer, &outage) {
                (Some(Ok(Answer::Record(record))), _) => Ok(record.map(|record| *record)),
                (Some(Err(error)), _) => Err(error),
                (_, Some(error)) => Err(error.clone()),
                _ => self.read(key).await.inspect_err(|error| {
                    outage = self.is_outage(error).then(|| error.clone());
                }),
            });
        }
        results
    }

    pub async fn check_durability(&self, key: &RecordKey) -> Result<(), Error> {
        if self.share(key, || Operation::CheckDurability).await?.is_some() {
            return Ok(());
        }
        let result =
            self.single(key, Read, |store, deadline| store.check_durability(key, deadline));
        if let Err(error) = &result
            && error.kind() == ErrorKind::Invalid
        {
            self.calls.0.health.record_rejection(error);
        }
        result
    }

    pub async fn purge(&self, max: usize) -> Result<usize, Error> {
        self.wait_for_thread().await;
        let result = self.send(Write, |store, deadline| store.purge(max, deadline));
        if self.shows_health(&result) {
            self.calls.0.health.record_purge(&result);
        }
        result
    }

    pub async fn keep_up(&self) -> Option<Duration> {
        self.wait_for_thread().await;
        self.send(Read, |store, deadline| Ok(store.keep_up(deadline))).unwrap_or_default()
    }

    /// Sends requests of one kind to one server, and returns the answers in order. A request
    /// without an answer must be sent alone. An error means that the server has stalled.
    pub(super) fn send_batch(
        &self,
        requests: &[&Request],
        are_unrelated: bool,
    ) -> Result<Vec<Option<Answer>>, Error> {
        let Some(Request { key, operation }) = requests.first() else { return Ok(Vec::new()) };
        let send = |access| {
            self.batch(access, |store, deadline| {
                request::send_batch(store, requests, are_unrelated, deadline)
            })
        };
        match operation {
            Operation::Claim(_) => {
                let mut claims = requests.iter().filter_map(|request| request.as_claim());
                self.admit(key, claims.any(|(_, claim)| claim.following.is_none()), || send(Write))
            }
            Operation::Read | Operation::CheckDurability => send(Read),
            _ => send(Write),
        }
    }
}
