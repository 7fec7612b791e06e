//! Writes records inside the caller's own transaction, so that they are committed atomically with
//! the caller's data.

use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::store::{Claim, Claimed, Held, RecordKey, Release, Response, Settled, Store};

/// A transaction on the database that holds a store's records. The application starts the
/// transaction on a connection of its own.
///
/// ```
/// use onceflight::idempotency::BeginIn;
/// use onceflight::store::Transaction;
/// use onceflight::{Error, IdempotencyTable, Response};
///
/// /// Pays once, in a transaction of any database that has a store.
/// fn pay<T: Transaction>(table: &IdempotencyTable, mut transaction: T, order: &str) -> Result<(), Error> {
///     if let BeginIn::Lead(lead) = table.request(order).claim_in(&mut transaction)? {
///         // Write your own rows here.
///         lead.complete_in(&mut transaction, Response::new(201, b"paid"))?.commit(transaction)?;
///     }
///     Ok(())
/// }
/// ```
pub trait Transaction: Sized {
    /// The store that the transaction belongs to.
    type Store: Store;

    /// Runs [`Store::claim`] in this transaction. The claim becomes visible on commit.
    fn claim(
        &mut self,
        store: &Self::Store,
        key: &RecordKey,
        claim: &Claim<'_>,
    ) -> Result<Claimed, Error>;

    /// Runs [`Store::complete`] in this transaction. The response becomes visible on commit.
    fn complete(
        &mut self,
        store: &Self::Store,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
    ) -> Result<Settled, Error>;

    /// Runs [`Store::release`] in this transaction. The release becomes visible on commit.
    ///
    /// # Errors
    /// The default implementation returns [`Invalid`](crate::ErrorKind::Invalid). In that case, the
    /// response is stored as the key's result even if it would normally release the key.
    fn release(
        &mut self,
        _store: &Self::Store,
        _key: &RecordKey,
        _held: Held,
        _release: Release,
    ) -> Result<Settled, Error> {
        Err(ErrorKind::Invalid.into())
    }

    /// Returns a number with which [`has_written_since`](Self::has_written_since) can tell the
    /// application's writes from earlier ones, such as that of the claim.
    fn mark_writes(&mut self) -> Result<u64, Error> {
        Ok(0)
    }

    /// Returns whether the application may have written rows since `mark` was taken.
    ///
    /// An HTTP server stores a 400 or a 307 that follows a write, instead of releasing its key. The
    /// default implementation returns `false`, so that a retry is executed again.
    fn has_written_since(&mut self, _mark: u64) -> Result<bool, Error> {
        Ok(false)
    }

    /// Returns an error if the transaction can no longer commit. This check is only needed for a
    /// driver whose commit does not report such a failure.
    fn check(&mut self) -> Result<(), Error> {
        Ok(())
    }

    /// Commits the transaction. After an error, it is unknown whether the commit took effect.
    fn commit(self) -> Result<(), Error>;
}

/// Implements [`Transaction::complete`] and [`Transaction::release`] through the store's
/// `complete_in` and `release_in`.
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
macro_rules! impl_settle_methods {
    () => {
        fn complete(
            &mut self,
            store: &Self::Store,
            key: &RecordKey,
            held: Held,
            response: &Response,
            ttl: Duration,
        ) -> Result<Settled, Error> {
            store.complete_in(self, key, held, response, ttl)
        }

        fn release(
            &mut self,
            store: &Self::Store,
            key: &RecordKey,
            held: Held,
            release: Release,
        ) -> Result<Settled, Error> {
            store.release_in(self, key, held, release)
        }
    };
}
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub(in crate::store) use impl_settle_methods;
