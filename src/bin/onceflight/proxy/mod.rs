//! The command `proxy`: a reverse proxy around the library's two layers. The layers decide which requests run once. This folder
//! adds what only a proxy needs.
//!
//! ```text
//! client → server/ → handler.rs → IdempotencyLayer → CoalesceLayer → backend/ → the backend
//!                                 with a key: once   without: joined
//! ```
//!
//! There is one [`Proxy`], which all cores share. Each core has a [`handler::Core`], with its own connections to the backend and its own
//! counters. A request stays on the core that accepted its connection. To read on, begin with `handler.rs`, which has all routes
//! and outcomes.
//!
//! | the way of a request | its one idea |
//! |-|-|
//! | `handler.rs` | calls the following, in this order |
//! | `target.rs`, `headers.rs` | the request is checked, and loses the headers of the client's connection |
//! | `cookies/` | if it has a key: whose key that is |
//! | the library's `src/layers/idempotency.rs`, `execution.rs` | with a key: it is refused, replayed, or executed |
//! | the library's `src/layers/coalesce/` | without a key: it joins an identical request, or leads |
//! | `backend/` | if the layers let it pass, it is sent. `observe/` takes the place of the layers under `--observe` |
//! | `problem.rs`, `error_page.rs` | what the proxy answers by itself |
//! | `report.rs` | the log, and the counters of `metrics.rs` and `busiest.rs` |
//!
//! The proxy and the layers talk by extensions:
//!
//! | extension | of the | set by | read by | says |
//! |-|-|-|-|-|
//! | `Requester` | request | `handler.rs` | `backend/`, `options.rs` | which client asks |
//! | `Scheme` | request | `handler.rs` | the layers | whether it came by HTTPS |
//! | `Caller` | request | `cookies/` | `IdempotencyLayer` | the session and the owner |
//! | `Execution` | request | `IdempotencyLayer` | `backend/rewrite.rs` | it executes a key, with this fence and attempt |
//! | `Executed` | response | `backend/failure.rs` | `IdempotencyLayer` | whether a failed request may have been executed |
//! | `onceflight::Role` | response | the layers | `report.rs` | what `X-Onceflight` will say |
//! | `Problem`, `Error` | response | the layers | `report.rs`, `problem.rs` | why they refused it, or what the store failed with |
//! | `RecordKey` | response | `IdempotencyLayer` | `report.rs` | which held key waits for an operator |
//!
//! | the life of the process | its one idea |
//! |-|-|
//! | `mod.rs` | calls the following, in this order |
//! | `options.rs`, `values.rs` | the flags and their values |
//! | `settings.rs`, `settings_file.rs`, `recipes.txt` | flags from files and recipes |
//! | `setup.rs` | they become a `Proxy` and its server |
//! | `admin/` | a second server shows the counters to operators |
//! | `demo.rs` | without `--backend`: a slow backend and a crowd of clients |
//! | `signals.rs` | a reload, and the end |
//!
//! # Why it is as it is
//!
//! - Each core has its own runtime and listening socket, since moving a request between threads costs more than all else that the proxy
//!   does. The cores share keys, requests in progress and the count of memory.
//! - The proxy speaks HTTP/1 itself, so that one task serves both connections of a request. hyper would need two, and speaks only HTTP/2
//!   here.
//! - The proxy writes lengths and chunks anew, so a client and the backend can't disagree about where a message ends.
//! - An execution without an answer isn't repeated by default, since the backend can't recognise a repetition.
//! - The client's 504 comes from outside the layers, so the execution goes on and its late response is kept.
//! - A client that has closed its side gets a 100, since only a write shows whether it has left.
//! - A connection to the backend carries one request at a time, even with HTTP/2, so no request waits for a free stream.
//! - The program has glibc give free memory back. The libraries don't, since their host has chosen its allocator.

mod admin;
mod backend;
mod busiest;
mod cookies;
mod demo;
mod error_page;
mod handler;
mod headers;
mod metrics;
mod observe;
mod options;
mod problem;
mod report;
mod settings;
mod settings_file;
mod setup;
mod signals;
mod target;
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

use crate::command::Failed;
use crate::logging;
use crate::net::tls::Certificate;
use options::ProxyOptions;
pub use options::command;

/// What all cores share.
struct Proxy {
    /// For requests with a key, and for those without.
    keys: IdempotencyLayer,
    coalesce: CoalesceLayer,
    /// What the bodies in both layers take.
    memory: Memory,
    cookies: cookies::CallerCookies,
    backend: Arc<backend::Backend>,
    metrics: metrics::Metrics,
    tracer: Option<Tracer>,
    /// With `--observe`.
    observation: Option<observe::Observation>,
    /// For clients, and for the backend.
    certificates: Vec<Arc<Certificate>>,
    error_page: error_page::ErrorPage,
    /// Whether systemd listens for this proxy, and for the next one.
    is_inherited: bool,
    /// It has got the signal to stop.
    is_stopping: AtomicBool,
}

/// Gets every step of every request, for the log's trace and for the demonstration.
type Tracer = Box<dyn Fn(Step, &Parts) + Send + Sync>;

impl Proxy {
    fn table(&self) -> &IdempotencyTable {
        self.keys.idempotency().table()
    }

    /// What `--observe` has counted.
    fn observed(&self) -> observe::Counts {
        self.observation.as_ref().map(|it| it.counts.lock().clone()).unwrap_or_default()
    }
}

/// Runs the proxy with the arguments after `proxy`.
pub fn run(arguments: &[OsString]) -> Result<ExitCode, Failed> {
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

/// Serves until a signal ends that.
fn serve(arguments: &[OsString], options: &ProxyOptions) -> Result<ExitCode, Failed> {
    let in_terminal = io::stdin().is_terminal();
    // Before anything is served, so that no signal finds us unprepared.
    let mut incoming = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    let demo = options.backend.is_none().then(demo::Demo::start).transpose()?;
    let (server, proxy) = setup::start(options, demo.as_ref())?;
    let admin = options.admin.as_ref().map(|at| admin::serve(at, &proxy, &server)).transpose()?;
    logging::announce("listening on", server.address, options.logs_json())?;
    if let Some(admin) = &admin {
        logging::announce("admin on", admin.address, options.logs_json())?;
    }

    let as_promised = demo.as_ref().map_or(Ok(true), |demo| demo.run(server.address))?;
    if demo.is_none() || !options.demo_exit {
        if demo.is_some() {
            demo::invite(server.address)?;
        }
        // A terminal that is closed sends the same signal as an operator who wants a reload.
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
    Ok(if as_promised { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
