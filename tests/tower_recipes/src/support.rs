//! The guide's rules for keys, and a bank that the tests control.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use onceflight::http::Idempotency;
use onceflight::{Error, IdempotencyTable};
use tokio::sync::watch;

pub const CUSTOMER: &str = "x-customer";
pub const ADA: u64 = 1;
pub const BOB: u64 = 2;

/// The number of different keys in a burst.
pub const BURST: usize = 60;

/// This is long enough for a busy machine, so that only a hang can reach it.
const MAX_WAIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub fn keys() -> Result<Idempotency, Error> {
    let url = String::from("memory:");
    Ok(include!(concat!(env!("OUT_DIR"), "/keys.rs")))
}

/// Polls a condition until it holds.
async fn until(what: &str, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < MAX_WAIT, "timed out waiting for {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Advances tokio's clock. The clock doesn't stay paused, because tokio would then fire timeouts
/// whenever a request waits for another thread.
pub async fn advance(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

#[derive(Default)]
pub struct Bank {
    charges: AtomicUsize,
    is_paused: watch::Sender<bool>,
}

impl Bank {
    /// Charges immediately, and returns the charge's number once the bank is not paused.
    pub async fn charge(&self) -> usize {
        let number = self.charges.fetch_add(1, SeqCst) + 1;
        self.is_paused.subscribe().wait_for(|is_paused| !is_paused).await.unwrap();
        number
    }

    pub fn charges(&self) -> usize {
        self.charges.load(SeqCst)
    }

    pub fn pause(&self) {
        self.is_paused.send_replace(true);
    }

    pub fn resume(&self) {
        self.is_paused.send_replace(false);
    }

    /// Waits until exactly this many handlers are waiting for the paused bank.
    pub async fn wait_for_handlers(&self, count: usize) {
        until(&format!("{count} handlers"), || self.is_paused.receiver_count() == count).await;
    }
}
