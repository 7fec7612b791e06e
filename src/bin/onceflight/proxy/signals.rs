//! What signals have a running proxy do: read its settings again, and end.
//!
//! A reload replaces the certificates, the error page, and the `Identity` that says which requests without a key are the same. It never
//! changes whose key it is: for keys, `--count-cookie` stays as it was at the start.
//!
//! | at the end | for how long | readiness |
//! |-|-|-|
//! | it goes on answering, and asks each client to connect anew | `--shutdown-delay-ms` | 503 |
//! | it lets nobody in, and finishes what is in flight | `--drain-ms` | 503 |
//! | it hands the store the responses that clients have and the store hasn't | the rest of `--drain-ms` | 503 |

use std::ffi::OsString;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use futures_util::FutureExt;

use super::Proxy;
use super::error_page::ErrorPage;
use super::options::ProxyOptions;
use crate::command::Failed;
use crate::server::Connections;

/// Nothing tells when the store has taken a response.
const PAUSE: Duration = Duration::from_millis(50);

/// Reads all files again, and says what has changed and needs a restart.
pub fn reload(arguments: &[OsString], running: &ProxyOptions, proxy: &Proxy) {
    match read_again(arguments, proxy) {
        Ok(options) => {
            log::info!("reloaded: the certificate, and which requests are the same");
            let flags = running.needs_restart_for(&options);
            if !flags.is_empty() {
                log::warn!("these have changed, and need a restart: {}", flags.join(", "));
            }
        }
        Err(Failed::Usage(why)) => log::error!("nothing is reloaded: {why}"),
        Err(Failed::Run(why)) => log::error!("nothing is reloaded: {why}"),
    }
}

fn read_again(arguments: &[OsString], proxy: &Proxy) -> Result<ProxyOptions, Failed> {
    let options = ProxyOptions::parse(arguments)?;
    let page = ErrorPage::read(options.error_page.as_ref())?;
    let renewed = proxy.certificates.iter().map(|certificate| certificate.read_again());
    let renewed: Vec<_> = renewed.collect::<Result<_, _>>().map_err(Failed::Usage)?;
    for (certificate, new) in proxy.certificates.iter().zip(renewed) {
        certificate.replace(new);
    }
    proxy.error_page.replace(page);
    proxy.coalesce.replace_identity(options.identity.clone());
    options.log();
    Ok(options)
}

/// Returns when the process may end.
pub fn stop(options: &ProxyOptions, proxy: &Proxy, clients: &Connections) {
    proxy.is_stopping.store(true, Relaxed);
    if !options.shutdown_delay.is_zero() {
        log::info!("going in {:?}: until then, all are answered", options.shutdown_delay);
        thread::sleep(options.shutdown_delay);
    }
    let began = Instant::now();
    let left = || options.drain.saturating_sub(began.elapsed());
    if proxy.is_inherited {
        // The next proxy starts when this one has ended. Until then, somebody has to serve those who come.
        log::info!("going, when those who are here now have left");
        // The rest of the time is for the newcomers.
        clients.dismiss_current(options.drain / 2);
    }
    clients.stop();
    log::info!("stopping: what is in flight is finished first");
    let busy = clients.drain(left());
    if busy > 0 {
        return log::warn!("stopped, with {busy} requests still busy");
    }
    // The table keeps a lead until the store has its response, and goes on trying by itself.
    let unsaved = || proxy.table().stats().in_flight;
    // Executions go on without their clients.
    while proxy.keys.finished().now_or_never().is_none() {
        if left().is_zero() {
            return log::warn!("stopped, with {} requests still busy", unsaved());
        }
        thread::sleep(PAUSE);
    }
    if unsaved() > 0 {
        log::info!("waiting for the store, which hasn't taken all responses");
    }
    while unsaved() > 0 && !left().is_zero() {
        thread::sleep(PAUSE);
    }
    match unsaved() {
        0 => log::info!("stopped"),
        lost => log::warn!("stopped, and the store lacks {lost} responses that clients have got"),
    }
}
