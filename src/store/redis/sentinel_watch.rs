//! Polls the sentinels on a background thread, to notice a failover that makes no call fail.
//!
//! After a planned failover, the old primary accepts writes for about ten more seconds, and then
//! discards them. Calls therefore cannot wait for an error before they use the new primary. They
//! only read what this thread has found, so a silent sentinel never delays them.
//!
//! Every sentinel is polled, and only a *change* in a sentinel's answer counts. A sentinel that is
//! cut off from the others keeps reporting the old primary, and must not lead the store back to it.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use super::connection::RedisConnection;
use super::sentinel::{self, Report};
use super::url::RedisSettings;
use crate::error::Error;
use crate::platform::signals;
use crate::platform::sync::Mutex;
use crate::store::net::hosts::Address;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long one sentinel can delay the polling of the others.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a sentinel is left out after it has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// A handle to the polling thread.
///
/// Dropping the handle stops the thread, but does not wait for it. The child of a fork has no such
/// thread, and must neither use nor drop the handle.
pub(super) struct SentinelWatch {
    new_primary: Arc<Mutex<Option<Address>>>,
    /// Nothing is sent on this channel. The thread stops when it is disconnected.
    _stop: Sender<()>,
}

impl SentinelWatch {
    /// Starts polling. `first` is the report from which the store has its current primary.
    pub(super) fn start(
        settings: &Arc<RedisSettings>,
        service: &str,
        first: &Report,
    ) -> Result<Self, Error> {
        let sentinels = settings.servers.iter().map(|address| Sentinel {
            address: address.clone(),
            connection: None,
            primary: (*address == first.sentinel).then(|| first.primary.clone()),
            failed_at: None,
        });
        let new_primary = Arc::default();
        let (stop, stopped) = mpsc::channel();
        let poller = Poller {
            settings: Arc::clone(settings),
            service: service.to_owned(),
            sentinels: sentinels.collect(),
            new_primary: Arc::clone(&new_primary),
        };
        signals::spawn("onceflight-sentinel", move || poller.run(&stopped)).map_err(|error| {
            Error::unavailable(format!(
                "the thread that follows the sentinels can't be started: {error}; raise the limit \
                 on threads"
            ))
        })?;
        Ok(Self { new_primary, _stop: stop })
    }

    /// Returns the latest primary that a sentinel has switched to since the previous call.
    pub(super) fn take_new_primary(&self) -> Option<Address> {
        self.new_primary.lock().take()
    }
}

struct Poller {
    settings: Arc<RedisSettings>,
    service: String,
    sentinels: Vec<Sentinel>,
    new_primary: Arc<Mutex<Option<Address>>>,
}

impl Poller {
    fn run(mut self, stopped: &Receiver<()>) {
        while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            for sentinel in &mut self.sentinels {
                if let Some(primary) = sentinel.poll(&self.settings, &self.service) {
                    *self.new_primary.lock() = Some(primary);
                }
            }
        }
    }
}

struct Sentinel {
    address: Address,
    connection: Option<RedisConnection>,
    /// The sentinel's latest answer.
    primary: Option<Address>,
    failed_at: Option<Instant>,
}

impl Sentinel {
    /// Returns the primary if it differs from this sentinel's previous answer.
    fn poll(&mut self, settings: &RedisSettings, service: &str) -> Option<Address> {
        if self.failed_at.is_some_and(|failed_at| failed_at.elapsed() < RETRY_INTERVAL) {
            return None;
        }
        let Ok(primary) = self.request(settings, service) else {
            self.failed_at = Some(Instant::now());
            return None;
        };
        let previous = self.primary.replace(primary.clone())?;
        (primary != previous).then_some(primary)
    }

    /// Keeps the connection only after a success, because a reply may otherwise be in flight.
    fn request(&mut self, settings: &RedisSettings, service: &str) -> Result<Address, Error> {
        let deadline = Instant::now() + POLL_TIMEOUT;
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => sentinel::connect(&self.address, settings, deadline)?,
        };
        let primary =
            sentinel::request(&mut connection, &self.address, settings, service, deadline)?;
        self.connection = Some(connection);
        Ok(primary)
    }
}
