//! A table over a store.

use std::sync::Arc;

use crate::error::Error;
use crate::ffi::http_name::HttpName;
use crate::ffi::options::{Lengths, onceflight_options};
use crate::ffi::request::Parsed;
use crate::http::record::HttpRecords;
use crate::idempotency::internal::{Asking, Renewal, StoreTable};
use crate::platform::clock::ending;
use crate::platform::thread;
use crate::store::RecordKey;
use crate::table::OnLeaseExpired;
use crate::table::internal::TableConfig;

pub struct Durable {
    pub shared: Arc<StoreTable>,
    pub lengths: Lengths,
}

impl Durable {
    pub fn open(url: &str, options: &onceflight_options) -> Result<Self, Error> {
        let config = options.apply_to(TableConfig::over_store());
        let lengths = Lengths::of(&config);
        #[cfg(all(feature = "sqlite", target_os = "linux", target_pointer_width = "64"))]
        if url.starts_with("sqlite:") {
            crate::ffi::file_locks::install();
        }
        let open = if options.opens_late() { StoreTable::open_late } else { StoreTable::open };
        Ok(Self { shared: open(url, config)?, lengths })
    }

    pub fn asking(&self, parsed: &Parsed<'_>) -> Result<Asking, Error> {
        let config = self.shared.config();
        let scope = &config.scope;
        let (key, former) = match parsed.http {
            Some(name) => (name.record(scope)?, Some(name.former(scope)?)),
            None => (RecordKey::new(scope, parsed.key)?, None),
        };
        let staleness = parsed.staleness(config).unwrap_or(config.staleness);
        let unique = parsed.http.map(|name| name.unique(scope)).transpose()?.flatten();
        let at_most_once = config.on_lease_expired == OnLeaseExpired::Hold;
        let note = parsed.http.and_then(HttpName::note);
        Ok(Asking {
            key: Arc::new(key),
            fingerprint: parsed.fingerprint.map(Into::into),
            timeout: parsed.timeout,
            lease: ending(parsed.lease.unwrap_or(config.lease)),
            ttl: parsed.ttl.unwrap_or(self.shared.ttl(at_most_once)),
            renewal: Renewal::of(staleness, at_most_once)?,
            recover: parsed.recover,
            at_most_once,
            former,
            is_found: unique.is_some(),
            unique,
            note: note.and_then(|text| self.shared.note(at_most_once, &text, &HttpRecords)),
            thread: if parsed.same_thread { thread::serial() } else { 0 },
        })
    }
}

impl Drop for Durable {
    fn drop(&mut self) {
        self.shared.finish_work();
        self.shared.abolish();
    }
}
