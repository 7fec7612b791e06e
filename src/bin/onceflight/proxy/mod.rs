//! The `proxy` command: a reverse proxy built on the library's two layers, which decide which
//! requests are deduplicated.
//!
//! ```text
//! client → server/ → handler.rs → IdempotencyLayer → CoalesceLayer → backend/ → the backend
//!                                 with a key         without a key
//! ```
//!
//! All cores share one [`Proxy`]. Each core has a [`handler::Core`] with its own backend
//! connections and counters, and a request stays on the core that accepted its connection.
//! `handler.rs` lists all routes and outcomes, and is the best place to start reading.
//!
//! The proxy and the layers communicate through extensions:
//!
//! | Extension | On the | Set by | Read by | Content |
//! |-|-|-|-|-|
//! | `Requester` | request | `handler.rs` | `backend/`, `identity_args.rs` | the client |
//! | `Scheme` | request | `handler.rs` | the layers | HTTP or HTTPS |
//! | `Caller` | request | `cookies/` | `IdempotencyLayer` | the session and the owner |
//! | `Execution` | request | `IdempotencyLayer` | `backend/rewrite.rs` | the fence and attempt of a keyed request |
//! | `Executed` | response | `backend/failure.rs` | `IdempotencyLayer` | whether a failed request may have been executed |
//! | `onceflight::Role` | response | the layers | `report.rs` | the value for `X-Onceflight` |
//! | `Problem`, `Error` | response | the layers | `report.rs`, `problem.rs` | the cause of a rejection, or the store's error |
//! | `RecordKey` | response | `IdempotencyLayer` | `report.rs` | the blocked key that needs an operator |
//!
//! # Design decisions
//!
//! - Each core has its own runtime and listening socket, because moving a request between threads
//!   costs more than all other work of the proxy. The cores share keys, in-flight requests and the
//!   memory budget.
//! - The proxy implements HTTP/1 itself, so that one task serves both the client connection and the
//!   backend connection of a request. hyper would need two tasks, and is used only for HTTP/2.
//! - The proxy regenerates all framing, so a client and the backend cannot disagree about where a
//!   message ends.
//! - An execution without a response is not repeated by default, because the backend cannot
//!   recognise a repetition.
//! - The client's 504 is generated outside the layers, so the execution continues and its late
//!   response is stored.
//! - A half-closed client gets a 100 (Continue), because only a write reveals whether it has
//!   disconnected.
//! - A backend connection carries one request at a time, even with HTTP/2, so no request waits for
//!   a free stream.
//! - The program makes glibc release free memory. The libraries leave the allocator alone, because
//!   its configuration belongs to the application that uses them.

mod admin;
mod backend;
mod cookies;
mod default_file;
mod demo;
mod error_page;
mod handler;
mod headers;
mod identity_args;
mod key_store;
mod metrics;
mod observe;
mod options;
mod problem;
mod report;
mod request_target;
mod settings;
mod settings_file;
mod setup;
mod signals;
mod top_requests;
mod values;

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::process::{self, ExitCode};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread;

use http::request::Parts;
use onceflight::IdempotencyTable;
use onceflight::layers::{CoalesceLayer, IdempotencyLayer, Memory, Step};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::command::CommandError;
use crate::logging;
use crate::net::tls::Certificate;
use options::ProxyOptions;
pub use options::command;

/// The state that all cores share.
struct Proxy {
    /// The layer for requests with a key. `coalesce` handles requests without a key.
    keys: IdempotencyLayer,
    coalesce: CoalesceLayer,
    /// The memory budget for the bodies in both layers.
    memory: Memory,
    cookies: cookies::CallerCookies,
    backend: Arc<backend::Backend>,
    metrics: metrics::Metrics,
    tracer: Option<Tracer>,
    /// Present with `--observe`.
    observation: Option<observe::Observation>,
    /// The server certificate and the client certificate for the backend, for reloading.
    certificates: Vec<Arc<Certificate>>,
    error_page: error_page::ErrorPage,
    /// Whether the listening socket comes from systemd and outlives this process.
    is_inherited: bool,
    /// Set when a shutdown signal has been received.
    is_stopping: AtomicBool,
}

/// Receives every step of every request, for trace logging and for the demonstration.
type Tracer = Box<dyn Fn(Step, &Parts) + Send + Sync>;

impl Proxy {
    fn table(&self) -> &IdempotencyTable {
        self.keys.idempotency().table()
    }

    /// Returns the counts of `--observe`.
    fn observed(&self) -> observe::Counts {
        self.observation.as_ref().map_or_default(|it| it.counts.lock().clone())
    }
}

/// Runs the proxy with the arguments after `proxy`.
pub fn run(arguments: &[OsString]) -> Result<ExitCode, CommandError> {
    let options = ProxyOptions::parse(arguments)?;
    logging::start(options.verbose, options.explain, options.logs_json());
    options.log();
    if options.check {
        return setup::check(&options).map(|()| ExitCode::SUCCESS);
    }
    serve(arguments, &options)
}

/// Returns whether an error must be reported as JSON, even if the arguments are invalid.
pub fn wants_json(arguments: &[OsString]) -> bool {
    ProxyOptions::wants_json(arguments)
}

/// Serves until a shutdown signal arrives.
fn serve(arguments: &[OsString], options: &ProxyOptions) -> Result<ExitCode, CommandError> {
    let in_terminal = io::stdin().is_terminal();
    // The handlers are installed before serving starts, so that no signal is missed.
    let mut incoming = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    let demo = options.backend.is_none().then(demo::Demo::start).transpose()?;
    let (server, proxy) = setup::start(options, demo.as_ref())?;
    let admin = options.admin.as_ref().map(|at| admin::serve(at, &proxy, &server)).transpose()?;
    logging::announce("listening on", server.address, options.logs_json())?;
    if let Some(admin) = &admin {
        logging::announce("admin on", admin.address, options.logs_json())?;
    }

    let is_deduplicated = demo.as_ref().map_or(Ok(true), |demo| demo.run(server.address))?;
    if demo.is_none() || !options.demo_exit {
        if demo.is_some() {
            demo::print_suggestions(server.address)?;
        }
        // Closing the terminal also sends SIGHUP, and must stop the proxy instead of reloading it.
        let is_reload =
            |signal: &i32| *signal == SIGHUP && (!in_terminal || io::stdin().is_terminal());
        for _ in incoming.forever().take_while(is_reload) {
            signals::reload(arguments, options, &proxy);
        }
    }
    thread::spawn(move || {
        incoming.forever().find(|signal| *signal != SIGHUP);
        log::warn!("stopped by a second signal");
        process::exit(1);
    });
    signals::stop(options, &proxy, &server.connections);
    if let Some(observation) = &proxy.observation {
        log::info!("observed:\n{}", observation.settings());
    }
    Ok(if is_deduplicated { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
