//! What all services of a layer share: its settings, its fetches, and what their responses have shown.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::task::Wake;
use std::time::{Duration, SystemTime};

use ::http::response;

use super::explain::LatestFetches;
use super::fetch::{Fetch, SentRequest};
use super::identity::{Aspects, FetchKey, Identity};
use super::pages;
use super::places::Places;
use super::sharing::{
    Freshness, Kept, Sharing, depends, freshness, has_lifetime, is_one_execution,
};
use crate::layers::{Memory, StepObserver, Task};
use crate::platform::clock;
use crate::platform::sync::Mutex;
use crate::table::{DedupTable, TryBegin};

type Sleep = Arc<dyn Fn() -> Task + Send + Sync>;

#[derive(Clone)]
pub(super) struct Settings {
    pub identity: Identity,
    pub window: Duration,
    pub apart: Duration,
    pub patience: Option<Sleep>,
    pub max_in_flight: usize,
    pub max_body: usize,
    pub memory: Memory,
    pub observer: StepObserver,
}

pub(super) struct Registry {
    pub settings: Settings,
    pub identity: Mutex<Arc<Identity>>,
    /// The fetches that can be joined, and those that are replayed. The table only decides which request begins a fetch. Its
    /// followers would get a value that is complete, and these read a response while it comes.
    pub table: DedupTable<FetchKey, Arc<Fetch>>,
    pub places: Places,
    /// How many writes have succeeded, or may have.
    write_count: AtomicU64,
    pub latest: LatestFetches,
}

impl Registry {
    pub fn new(settings: &Settings) -> Arc<Self> {
        let table = DedupTable::<FetchKey, Arc<Fetch>>::builder()
            .max_completed(settings.max_in_flight)
            .max_bytes(settings.memory.limit() / 4);
        let table = if settings.window.is_zero() {
            table
        } else {
            table.weigher(|_, fetch| fetch.weight())
        };
        let identity = Mutex::new(Arc::new(settings.identity.clone()));
        let (settings, places) = (settings.clone(), Places::new());
        let (write_count, latest) = Default::default();
        Arc::new(Self { settings, identity, table: table.build(), places, write_count, latest })
    }

    pub fn identity(&self) -> Arc<Identity> {
        Arc::clone(&self.identity.lock())
    }

    pub fn write_count(&self) -> u64 {
        self.write_count.load(SeqCst)
    }

    pub fn count_write(&self) {
        self.write_count.fetch_add(1, SeqCst);
    }

    /// What may be done with a response. `places` remembers that for later requests. `len` is the least that its body will have.
    pub fn judge(&self, sent: &SentRequest, response: &response::Parts, len: u64) -> Sharing {
        let (settings, sender) = (&self.settings, &*sent.compared);
        let fits = len <= settings.max_body as u64;
        let depends =
            if fits { depends(&sent.identity, sender, response) } else { Err("is too long") };
        let is_failure = response.status.is_server_error();
        if sender.reads && !is_failure {
            match depends {
                Ok(aspects) => self.places.after_shareable(sender, aspects),
                Err(_) => self.places.after_unshareable(sender, settings.apart),
            }
        }
        let mut keeps = depends.is_ok() && !settings.window.is_zero();
        if keeps && sender.reads && pages::is_encoded(response) {
            // Nobody could have this page. The next one can be searched.
            self.places.ask_readably(sender.resource());
            keeps = false;
        }
        let kept = keeps.then(|| {
            let Freshness { age, left } = freshness(&sent.facts, response, SystemTime::now());
            let (until, has_lifetime) = (clock::from_now(left), has_lifetime(&response.headers));
            Kept { until, received: clock::now(), age, has_lifetime }
        });
        // Of requests that write, one was executed for all.
        let is_for_all =
            !sender.reads && (depends.is_ok() || fits && is_one_execution(&sent.facts, response));
        Sharing {
            depends: if is_for_all { Ok(Aspects::NONE) } else { depends },
            is_failure,
            kept: kept.filter(|kept| kept.until > kept.received),
        }
    }

    /// Nobody joins it any more. Called soon after its stage is past asking.
    pub fn landed(&self, fetch: &Arc<Fetch>) {
        self.forget(&fetch.sent.key, fetch);
        fetch.wake_by_ref();
    }

    /// Another fetch with that key may have taken its place, and stays.
    pub fn forget(&self, key: &FetchKey, fetch: &Arc<Fetch>) {
        let _ = self.table.forget_if(key, |kept| Arc::ptr_eq(kept, fetch));
    }

    /// All of a response is there, and is replayed from now on.
    pub fn keep(&self, fetch: &Arc<Fetch>, kept: Kept) {
        let fresh = Duration::from_nanos(kept.until.saturating_sub(clock::now()));
        let window = self.settings.window.min(fresh);
        let Some(Sharing { depends: Ok(aspects), .. }) = fetch.sharing.get() else { return };
        // Where those look for it who know what it depends on.
        let key = fetch.sent.compared.key(*aspects, fetch.sent.key.changes);
        // Another fetch with that key may have begun, and will be kept after it.
        if let Ok(TryBegin::Lead(lead)) = self.table.try_begin(&key) {
            let _ = lead.complete_for(Arc::clone(fetch), window);
        }
    }
}
