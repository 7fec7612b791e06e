//! Logs why requests weren't coalesced. The log names cookies, headers and parameters, but never
//! their values.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::{Arc, Weak};

use ::http::header::{HOST, HeaderValue};
use ::http::request::Parts;

use super::fetch::Fetch;
use crate::fingerprint::Fingerprint;
use crate::layers::original_uri;
use crate::platform::sync::Mutex;

const TARGET: &str = "onceflight::apart";

/// When this many paths are tracked, the entries of finished fetches are removed.
const MAX_PATHS: usize = 1024;

pub(super) fn is_enabled() -> bool {
    log::log_enabled!(target: TARGET, log::Level::Debug)
}

pub(super) fn log_reason(request: &Parts, why: fmt::Arguments<'_>) {
    let path = original_uri(&request.uri, &request.extensions).path();
    log::debug!(target: TARGET, "not joined: {} {path}: {why}", request.method);
}

/// The compared parts of a request that sends a fetch.
pub(super) struct Leader {
    path: Fingerprint,
    /// Each part's label, such as `cookie sid`, and a hash of its value.
    parts: BTreeSet<(String, [u8; 16])>,
}

impl Leader {
    pub fn of(request: &Parts, counted: Vec<(&str, &[u8], &[u8])>) -> Self {
        let host = request.headers.get(HOST).map_or(&[][..], HeaderValue::as_bytes);
        let path = original_uri(&request.uri, &request.extensions).path();
        let parts = counted.into_iter().map(|(kind, name, value)| {
            (format!("{kind} {}", name.escape_ascii()), *Fingerprint::of([value]).as_bytes())
        });
        let path = Fingerprint::of([request.method.as_str().as_bytes(), host, path.as_bytes()]);
        Self { path, parts: parts.collect() }
    }
}

/// The most recently started fetch of each path.
#[derive(Default)]
pub(super) struct LatestFetches(Mutex<HashMap<Fingerprint, (Leader, Weak<Fetch>)>>);

impl LatestFetches {
    /// Records a new fetch. If the previous fetch for the same path is still awaiting its response,
    /// returns the names of the parts in which the two requests differ.
    pub fn begin(&self, leader: Leader, fetch: &Arc<Fetch>) -> Option<String> {
        let ours = leader.parts.clone();
        let (theirs, previous) = {
            let mut latest = self.0.lock();
            if latest.len() >= MAX_PATHS {
                latest.retain(|_, (_, fetch)| fetch.strong_count() > 0);
            }
            latest.insert(leader.path, (leader, Arc::downgrade(fetch)))?
        };
        let previous = previous.upgrade().filter(|previous| previous.is_awaiting_head())?;
        let names = ours.symmetric_difference(&theirs.parts).map(|(name, _)| name.clone());
        let mut names: Vec<_> = names.collect::<BTreeSet<_>>().into_iter().collect();
        let differences = fetch.sent.compared.differences(&previous.sent.compared);
        let aspects = differences & fetch.sent.key.aspects;
        names.extend((!aspects.is_empty()).then(|| aspects.names()));
        (!names.is_empty()).then(|| names.join(", "))
    }
}
