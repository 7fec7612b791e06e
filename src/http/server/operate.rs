//! Lets operators find a request's record.

use http::Request;

use super::Idempotency;
use crate::error::{Error, ErrorKind};
use crate::fingerprint::Fingerprint;
use crate::http::legacy::copy::without_copies;
use crate::http::name::extends;
use crate::idempotency::IdempotencyTable;
use crate::idempotency::internal::{Call, block};
use crate::store::RecordKey;

impl Idempotency {
    /// Returns the scope of a caller's keys for this method and path. Unique keys are in the scope
    /// of a request without credentials.
    pub fn scope_of<B>(&self, request: &Request<B>) -> Fingerprint {
        let path = request.uri().path();
        self.rules.receive(request, path, None, |received| self.rules.names("", received).own.scope)
    }

    /// Returns the possible names of the record for a client's key. The current name comes first,
    /// followed by those that it may have in an old store.
    ///
    /// ```
    /// # use onceflight::{IdempotencyTable, http::Idempotency, store::MemoryStore};
    /// # let idempotency = Idempotency::new(IdempotencyTable::over(std::sync::Arc::new(MemoryStore::new()))?);
    /// let request = http::Request::post("https://shop.example/orders").body(()).unwrap();
    /// let names = idempotency.records_of("4f2c81", &request);
    /// assert_eq!(names[0].key(), b"4f2c81@shop.example");
    /// assert_eq!(names[0].scope(), idempotency.scope_of(&request).as_bytes());
    /// # Ok::<(), onceflight::Error>(())
    /// ```
    pub fn records_of<B>(&self, key: &str, request: &Request<B>) -> Vec<RecordKey> {
        self.rules.receive(request, request.uri().path(), None, |received| {
            let names = self.rules.names(key, received);
            let legacy = self.rules.legacy_names(key, request.headers(), received, &names);
            let operation = names.operation.map(|it| (it.scope, it.key));
            let current = operation.into_iter().chain([(names.own.scope, names.own.key)]);
            let current = current.filter_map(|(scope, key)| RecordKey::new(scope, key).ok());
            let mut all: Vec<_> = current.chain(legacy.others).collect();
            all.dedup();
            all
        })
    }
}

impl IdempotencyTable {
    /// Finds the record of an HTTP request, even if `key` lacks its host suffix. This is for the
    /// `onceflight` binary.
    #[doc(hidden)]
    pub fn find(&self, key: impl AsRef<[u8]>) -> Result<RecordKey, Error> {
        let exact = self.record_key(key.as_ref())?;
        let may_be_http_scope = exact.scope().len() == size_of::<Fingerprint>();
        if !may_be_http_scope || self.look_up(key)?.is_some() {
            return Ok(exact);
        }
        match &find_with_suffix(&self.shared().operation()?, &exact)?[..] {
            [] => Ok(exact),
            [record] => Ok(record.clone()),
            [one, other, ..] => {
                let [one, other] = [one, other].map(|it| it.key().escape_ascii().to_string());
                let detail = format!(
                    "this key exists for several hosts or customers; write {one} or {other}"
                );
                Err(Error::new(ErrorKind::Invalid, detail))
            }
        }
    }
}

/// Returns the records whose keys consist of the key in `name` and a host or caller suffix.
fn find_with_suffix(call: &Call<'_>, name: &RecordKey) -> Result<Vec<RecordKey>, Error> {
    const PAGE: usize = 1000;
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let page = match block(call.list(name.scope(), after, PAGE)) {
            // A scan that timed out resumes where it stopped.
            Err(error) if error.kind() == ErrorKind::Timeout && call.has_time() => {
                continue;
            }
            page => page?,
        };
        let is_last = page.len() < PAGE;
        after = page.last().map(|record| record.key.id());
        found.extend(page.into_iter().map(|it| it.key).filter(|it| extends(it, name)));
        if is_last {
            break;
        }
    }
    Ok(without_copies(call, &found))
}
