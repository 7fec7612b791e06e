//! Reload and graceful shutdown.
//!
//! A reload replaces the certificates, the error page, and the `Identity` for requests without a
//! key. A reload never changes how idempotency keys are scoped. For requests with a key,
//! `--count-cookie` therefore keeps the value that it had at startup.
//!
//! `/healthz` returns 503 throughout the shutdown, which has three phases:
//!
//! | Phase | Timeout |
//! |-|-|
//! | keep serving, and close each connection after its response | `--shutdown-delay-ms` |
//! | stop accepting, and finish the requests in flight | `--drain-ms` |
//! | store the responses that clients have already received | the rest of `--drain-ms` |

use std::ffi::OsString;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use futures_util::FutureExt;

use super::Proxy;
use super::error_page::ErrorPage;
use super::options::ProxyOptions;
use crate::command::CommandError;
use crate::server::Connections;

/// The store's progress is polled at this interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Reloads all files, and logs the changes that need a restart.
pub fn reload(arguments: &[OsString], running: &ProxyOptions, proxy: &Proxy) {
    match try_reload(arguments, proxy) {
        Ok(options) => {
            log::info!("reloaded the certificates and the coalescing rules");
            let flags = running.needs_restart_for(&options);
            if !flags.is_empty() {
                log::warn!("these changed flags need a restart: {}", flags.join(", "));
            }
        }
        Err(CommandError::Usage(why)) => log::error!("reload failed: {why}"),
        Err(CommandError::Run(why)) => log::error!("reload failed: {why}"),
    }
}

fn try_reload(arguments: &[OsString], proxy: &Proxy) -> Result<ProxyOptions, CommandError> {
    let options = ProxyOptions::parse(arguments)?;
    let page = ErrorPage::read(options.error_page.as_ref())?;
    let renewed = proxy.certificates.iter().map(|certificate| certificate.load());
    let renewed: Vec<_> = renewed.collect::<Result<_, _>>().map_err(CommandError::Usage)?;
    for (certificate, new) in proxy.certificates.iter().zip(renewed) {
        certificate.replace(new);
    }
    proxy.error_page.replace(page);
    proxy.coalesce.replace_identity(options.coalescing_rules(proxy.observation.is_some()));
    options.log();
    Ok(options)
}

/// Shuts down gracefully, and returns when the process may exit.
pub fn stop(options: &ProxyOptions, proxy: &Proxy, clients: &Connections) {
    proxy.is_stopping.store(true, Relaxed);
    if !options.shutdown_delay.is_zero() {
        log::info!("stopping in {:?}; requests are served until then", options.shutdown_delay);
        thread::sleep(options.shutdown_delay);
    }
    let began = Instant::now();
    let remaining = || options.drain.saturating_sub(began.elapsed());
    if proxy.is_inherited {
        // The next proxy starts only after this one exits, so new clients must still be served.
        log::info!("stopping once the current clients have disconnected");
        // Current clients get half of the drain time, and the other half is reserved for the new
        // clients.
        clients.dismiss_current(options.drain / 2);
    }
    clients.stop();
    log::info!("stopping: finishing the requests in flight");
    let busy = clients.drain(remaining());
    if busy > 0 {
        return log::warn!("stopped with {busy} requests still in flight");
    }
    // The table retries a failed store write in the background, and counts the request as in flight
    // until the write succeeds.
    let unsaved = || proxy.table().stats().in_flight;
    // Executions continue after their clients disconnect.
    while proxy.keys.finished().now_or_never().is_none() {
        if remaining().is_zero() {
            return log::warn!("stopped with {} requests still in flight", unsaved());
        }
        thread::sleep(POLL_INTERVAL);
    }
    if unsaved() > 0 {
        log::info!("waiting for the store to accept the remaining responses");
    }
    while unsaved() > 0 && !remaining().is_zero() {
        thread::sleep(POLL_INTERVAL);
    }
    match unsaved() {
        0 => log::info!("stopped"),
        lost => {
            log::warn!(
                "stopped without storing {lost} responses that clients had already received"
            );
        }
    }
}
