//! Why requests weren't joined, for a log that asks for it. It names cookies, headers and parameters, and never their values.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::{Arc, Weak};

use ::http::header::{HOST, HeaderValue};
use ::http::request::Parts;

use super::fetch::Fetch;
use crate::fingerprint::Fingerprint;
use crate::layers::asked;
use crate::platform::sync::Mutex;

const TARGET: &str = "onceflight::apart";

/// With more paths, those are forgotten whose fetches are over.
const PATHS: usize = 1024;

pub(super) fn is_wanted() -> bool {
    log::log_enabled!(target: TARGET, log::Level::Debug)
}

pub(super) fn tell(request: &Parts, why: fmt::Arguments<'_>) {
    let path = asked(&request.uri, &request.extensions).path();
    log::debug!(target: TARGET, "not joined: {} {path}: {why}", request.method);
}

/// A request that leads, as far as it counts.
pub(super) struct Leader {
    path: Fingerprint,
    /// Such as `cookie sid`, and a hash of its value.
    parts: BTreeSet<(String, [u8; 16])>,
}

impl Leader {
    pub fn of(request: &Parts, counted: Vec<(&str, &[u8], &[u8])>) -> Self {
        let host = request.headers.get(HOST).map_or(&[][..], HeaderValue::as_bytes);
        let path = asked(&request.uri, &request.extensions).path();
        let parts = counted.into_iter().map(|(kind, name, value)| {
            (format!("{kind} {}", name.escape_ascii()), *Fingerprint::of([value]).as_bytes())
        });
        let path = Fingerprint::of([request.method.as_str().as_bytes(), host, path.as_bytes()]);
        Self { path, parts: parts.collect() }
    }
}

/// The fetch that began last, for each path.
#[derive(Default)]
pub(super) struct LatestFetches(Mutex<HashMap<Fingerprint, (Leader, Weak<Fetch>)>>);

impl LatestFetches {
    /// A fetch has begun. What keeps it apart from the one before, if that is still under way.
    pub fn begin(&self, leader: Leader, fetch: &Arc<Fetch>) -> Option<String> {
        let ours = leader.parts.clone();
        let (theirs, before) = {
            let mut latest = self.0.lock();
            if latest.len() >= PATHS {
                latest.retain(|_, (_, fetch)| fetch.strong_count() > 0);
            }
            latest.insert(leader.path, (leader, Arc::downgrade(fetch)))?
        };
        let before = before.upgrade().filter(|before| before.is_asking())?;
        let names = ours.symmetric_difference(&theirs.parts).map(|(name, _)| name.clone());
        let mut names: Vec<_> = names.collect::<BTreeSet<_>>().into_iter().collect();
        let differences = fetch.sent.compared.differences(&before.sent.compared);
        let aspects = differences & fetch.sent.key.aspects;
        names.extend((!aspects.is_empty()).then(|| aspects.names()));
        (!names.is_empty()).then(|| names.join(", "))
    }
}
