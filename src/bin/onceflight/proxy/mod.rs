//! The command `proxy`. This file builds it from its flags.
//!
//! A request comes from `server/`, and goes these steps:
//!
//! | step | file | its one idea |
//! |-|-|-|
//! | 1 | `route.rs`, `headers.rs` | it is checked, and loses the headers of the client's connection |
//! | 2 | `cookies/` | if it has a key, its cookies say who has sent it |
//! | 3 | the library's layers | it waits, is replayed, or goes on. `upgrade.rs` and `observe.rs` go past the layers |
//! | 4 | `backend.rs` | it is sent, and only a safe request is ever sent again |
//! | | `pool.rs`, `link.rs` | the idle connections; one connection, with HTTP/1 or HTTP/2 |
//! | | `sending.rs`, `download.rs` | the request's body, and the response's |
//! | 5 | `failure.rs`, `outage.rs` | if there is no response: why, and whether to wait for a restart |
//! | | `problem.rs`, `error_page.rs` | what the proxy answers by itself |
//!
//! | for operators | |
//! |-|-|
//! | `options.rs`, `help.txt` | the command line |
//! | `life.rs` | a reload, and the end |
//! | `advice/`, `recipes.txt` | settings for a site: by what was observed, and for common programs |
//! | `metrics.rs`, `busiest.rs`, `admin.rs`, `page.html` | what they see |
//! | `demo.rs` | a slow backend and a crowd of clients |

mod admin;
mod advice;
mod backend;
mod busiest;
mod cookies;
mod demo;
mod download;
mod error_page;
mod failure;
mod headers;
mod life;
mod link;
mod metrics;
mod observe;
mod options;
mod outage;
mod pool;
mod problem;
mod route;
mod sending;
mod upgrade;

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::Path;
use std::process::{self, ExitCode};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use http::header::HOST;
use http::{HeaderMap, HeaderName, Request};
use onceflight::http::{Idempotency, Requirement};
use onceflight::layers::internal::Defaults;
use onceflight::layers::{CoalesceLayer, IdempotencyLayer, Memory};
use onceflight::store::MemoryStore;
use onceflight::{IdempotencyTable, OnLeaseExpired};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::command::{Failed, secret};
use crate::net::Origin;
use crate::net::tls::{self, Certificate};
use crate::server::{
    ConnectionRoom, Connections, Server, ServerSettings, Upload, check_address, inherited, listen,
};
use crate::{journal, scope};
use backend::{KEPT, Site};
use cookies::CallerCookies;
use error_page::ErrorPage;
use headers::HopHeaders;
use metrics::Metrics;
use observe::Observed;
use options::ProxyOptions;
use outage::Outage;
use route::{Observer, Plan, Route};

/// How long a request without a key waits for another's response by default. It is longer than a long poll, or the backend would get each one twice.
const PAGE_WAIT: Duration = Duration::from_secs(60);

pub fn run(mut arguments: lexopt::Parser) -> Result<ExitCode, Failed> {
    let arguments: Vec<_> = arguments.raw_args()?.collect();
    let ended = ProxyOptions::parse(&arguments).and_then(|options| {
        journal::start(options.verbose, options.explain, options.log_json);
        options.tell();
        if options.check { check(&options) } else { live(&arguments, &options) }
    });
    let (why, code) = match &ended {
        Err(Failed::Usage(why)) => (why.clone(), 2),
        Err(Failed::Run(why)) => (why.to_string(), 1),
        Ok(_) | Err(Failed::Help(_)) => return ended,
    };
    if !ProxyOptions::wants_json(&arguments) {
        return ended;
    }
    journal::fail(why);
    Ok(ExitCode::from(code))
}

/// `--check`: does what a start does, up to listening.
fn check(options: &ProxyOptions) -> Result<ExitCode, Failed> {
    let Some(backend) = &options.backend else {
        return Err(Failed::Usage("--check: there is no --backend".into()));
    };
    let [_, for_backend] = certificates(options)?;
    site(options, backend, for_backend, 1)?;
    ErrorPage::read(options.error_page.as_ref())?;
    options.listen.iter().chain(&options.admin).try_for_each(|address| check_address(address))?;
    secret()?;
    // A store's file is left for the proxy to make, which may run as another user.
    let file = options.store.as_ref().and_then(|url| url.strip_prefix("sqlite:")).map(Path::new);
    let is_new = |file: &Path| {
        let is_plain = !["?", ":", "//", "\r"].iter().any(|it| file.to_string_lossy().contains(it));
        is_plain && !file.exists() && Path::new(".").join(file).parent().is_some_and(Path::is_dir)
    };
    if !file.is_some_and(is_new) {
        keys(options)?;
    }
    log::info!("the settings are right");
    Ok(ExitCode::SUCCESS)
}

/// Serves until a signal ends that.
fn live(arguments: &[OsString], options: &ProxyOptions) -> Result<ExitCode, Failed> {
    let in_terminal = io::stdin().is_terminal();
    // Before anything is served, so that no signal finds us unprepared.
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    let demo = if options.backend.is_none() { Some(demo::Demo::start()?) } else { None };
    let exit = options.demo_exit && demo.is_some();
    let (server, plan) = serve(options, demo.as_ref())?;
    let admin = |address: &String| admin::serve(address, Arc::clone(&plan), &server);
    let admin = options.admin.as_ref().map(admin).transpose()?;
    journal::announce("listening on", server.address(), options.log_json)?;
    if let Some(admin) = &admin {
        journal::announce("admin on", admin.address(), options.log_json)?;
    }

    let mut code = ExitCode::SUCCESS;
    if let Some(demo) = &demo {
        let as_promised = demo.run(server.address())?;
        if !as_promised {
            code = ExitCode::FAILURE;
        }
        if !exit {
            demo::invite(server.address())?;
        }
    }
    if !exit {
        // A terminal that is closed says the same as an operator who wants files to be read again.
        let is_end = |signal| signal != SIGHUP || in_terminal && !io::stdin().is_terminal();
        for signal in signals.forever() {
            if is_end(signal) {
                break;
            }
            life::reload(arguments, options, &plan);
        }
    }
    thread::spawn(move || {
        signals.forever().find(|signal| *signal != SIGHUP);
        log::warn!("stopped by a second signal");
        process::exit(1);
    });
    life::stop(options, &plan, server.connections());
    if let Some(observed) = &plan.observed {
        log::info!("observed:\n{}", observed.settings());
    }
    Ok(code)
}

fn serve(options: &ProxyOptions, demo: Option<&demo::Demo>) -> Result<(Server, Arc<Plan>), Failed> {
    let backend = options.backend.clone().or_else(|| Some(demo?.backend())).unwrap_or_default();
    let usual = if demo.is_some() { "127.0.0.1:0" } else { "127.0.0.1:8080" };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let files = Files::of_process();
    let certificates = certificates(options)?;
    let [for_clients, for_backend] = certificates.clone();
    let site = Arc::new(site(options, &backend, for_backend, files.others / cores / 2)?);
    let tls = for_clients.map(tls::acceptor).transpose().map_err(Failed::Usage)?;
    let error_page = ErrorPage::read(options.error_page.as_ref())?;
    let idempotency = Arc::new(keys(options)?);
    let inherited = inherited(cores)?;
    let is_inherited = inherited.is_some();
    let listeners = match inherited {
        Some(listeners) => listeners,
        None => listen(options.listen.as_deref().unwrap_or(usual), cores)?,
    };
    let connections = Arc::new(Connections::new(files.room(options.max_connections), cores));
    let callers = CallerCookies::new(options, secret()?, idempotency.table().store());

    let metrics = Arc::<Metrics>::default();
    let memory = Memory::new(options.max_body_memory);
    let wait = options.wait.unwrap_or(PAGE_WAIT);
    let mut gets = CoalesceLayer::new()
        .identity(options.identity.clone())
        .window(options.window)
        .apart(options.apart)
        .patience(move || tokio::time::sleep(wait))
        .max_in_flight(options.max_in_flight)
        .max_body(options.max_body)
        .memory(memory.clone());
    let mut keys = IdempotencyLayer::new(idempotency)
        .hold(!options.take_over)
        .at_most_once(options.at_most_once)
        .repeats_failures(!options.at_most_once && !options.take_over)
        .memory(memory.clone());
    let observer = observer(demo.map(demo::Demo::observer));
    if let Some(observer) = &observer {
        let observers = [Arc::clone(observer), Arc::clone(observer)];
        let [of_gets, of_keys] = observers;
        gets = gets.observe(move |step, request| of_gets(step, request));
        keys = keys.observe(move |step, request| of_keys(step, request));
    }
    let spared = options.observe.then(|| {
        let metrics = Arc::clone(&metrics);
        Observed::new(keys.idempotency(), gets.clone(), options, metrics)
    });
    let plan = Arc::new(Plan {
        site,
        keys,
        gets,
        callers,
        memory,
        metrics,
        observer,
        observed: spared,
        certificates: certificates.into_iter().flatten().collect(),
        error_page,
        is_inherited,
        is_leaving: AtomicBool::new(false),
    });
    let settings = ServerSettings { patience: options.client_timeout, tls };
    let server = Server::start(listeners, connections, settings, {
        let plan = Arc::clone(&plan);
        move || {
            let route = Arc::new(Route::new(&plan));
            move |client, request: Request<Upload>| Arc::clone(&route).handle(client, request)
        }
    })?;
    Ok((server, plan))
}

/// For clients, and for the backend.
fn certificates(options: &ProxyOptions) -> Result<[Option<Arc<Certificate>>; 2], Failed> {
    let read = |flags, certificate: &Option<String>, key: &Option<String>| {
        let files = certificate.as_ref().zip(key.as_ref());
        let read = files.map(|(certificate, key)| Certificate::read(flags, certificate, key));
        read.transpose().map_err(Failed::Usage)
    };
    Ok([
        read("--tls", &options.tls_cert, &options.tls_key)?,
        read("--backend", &options.backend_cert, &options.backend_key)?,
    ])
}

/// Each core may keep so many connections for later.
fn site(
    options: &ProxyOptions,
    backend: &str,
    certificate: Option<Arc<Certificate>>,
    kept: usize,
) -> Result<Site, Failed> {
    let wrong = |why: String| Failed::Usage(format!("--backend: {why}"));
    let origin = Origin::with_certificate(backend, certificate).map_err(wrong)?;
    if origin.target.query().is_some() {
        return Err(wrong("it can't have a query".into()));
    }
    Ok(Site {
        prefix: origin.target.path().trim_end_matches('/').into(),
        origin,
        patience: options.backend_timeout,
        kept: kept.clamp(1, KEPT),
        told: HopHeaders { forwarded: options.forwarded, via: options.via },
        host: options.backend_host.clone(),
        habits: Default::default(),
        is_http2: options.backend_http2,
        outage: Outage::new(options.restart_wait),
    })
}

/// File descriptors. A connection is one, and the usual limit of a process is for programs with few.
struct Files {
    clients: usize,
    /// A quarter is for the backend and the store, which need some however few there are.
    others: usize,
}

impl Files {
    fn of_process() -> Self {
        let all = rlimit::increase_nofile_limit(u64::MAX).unwrap_or_else(|error| {
            log::warn!("the number of files can't be raised: {error}");
            1024
        });
        let all = usize::try_from(all).unwrap_or(usize::MAX);
        let others = (all / 4).max(64).min(all / 2);
        Self { clients: (all - others).max(1), others }
    }

    /// How many clients there is room for.
    fn room(&self, asked: Option<usize>) -> ConnectionRoom {
        match asked {
            Some(asked) if asked < self.clients => ConnectionRoom::For(asked),
            _ => ConnectionRoom::Files(self.clients),
        }
    }
}

/// What becomes of requests with a key.
fn keys(options: &ProxyOptions) -> Result<Idempotency, Failed> {
    let table = IdempotencyTable::builder()
        .lease(options.lease)
        .max_in_flight(options.max_in_flight)
        .max_response_len(options.max_body)
        .on_lease_expired(if options.take_over {
            OnLeaseExpired::TakeOver
        } else {
            OnLeaseExpired::Hold
        });
    let url = options.store.as_ref().filter(|url| *url != "memory:");
    // Memory that is full refuses new keys, so there they have to expire.
    let is_for_good = options.at_most_once && !options.is_ttl_set && url.is_some();
    let table = if is_for_good { table } else { table.ttl(options.ttl) };
    let table = if let Some(url) = url {
        table.open_late(url)?
    } else {
        log::info!("without --store, keys are remembered in memory, until this process ends");
        table.over(Arc::new(MemoryStore::bounded(options.max_kept)))?
    };
    if options.ttl < Duration::from_secs(60) {
        log::warn!(
            "a key is kept for {:?} only (--ttl). A later retry is executed again",
            options.ttl
        );
    }
    let preset = options.created_then_ok;
    if options.take_over {
        log::info!("a request whose execution got no answer is executed again when it is repeated");
    } else {
        log::info!(
            "a request whose execution got no answer isn't executed again, but answered 409. {}",
            problem::WAY_OUT
        );
    }
    let must = options.require_key || preset;
    let [caller, former_caller] = [(); 2].map(|()| {
        let header = options.scope_header.clone();
        move |headers: &HeaderMap| all_of(headers, &header)
    });
    let one_host = options.aliases.iter().any(|host| host == "*");
    let usual = if options.tls_cert.is_some() { scope::HTTPS } else { scope::HTTP };
    let mut rules = Idempotency::builder();
    let mut wait = Defaults::PROXY.wait;
    if preset {
        (rules, wait) = (rules.created_then_ok(), Duration::ZERO);
    }
    if let Some(pages) = &options.login_pages {
        rules = rules.login_pages(pages);
    }
    Ok(rules
        .require(move |method, _| match Requirement::usual(method) {
            Requirement::Required if !must => Requirement::Optional,
            usual => usual,
        })
        .strict_keys(options.strict_keys)
        .replay_all(options.replay_all)
        .principal(move |headers| scope::principal(&caller(headers)))
        .nobody(scope::principal(b""))
        .unique_keys(options.unique_keys)
        .former_principal(move |headers| {
            let caller = former_caller(headers);
            if one_host {
                caller
            } else {
                scope::former_principal(&all_of(headers, &HOST), usual, &caller)
            }
        })
        .aliases(&options.aliases)
        .ignore_fields(&options.ignored_fields)
        .old_names(options.old_names)
        .wait(options.wait.unwrap_or(wait))
        .max_request(options.max_body)
        .secret(secret()?)
        .over(table))
}

/// The header's value. Several of them are one list, as everywhere in HTTP.
fn all_of(headers: &HeaderMap, name: &HeaderName) -> Vec<u8> {
    let values: Vec<_> = headers.get_all(name).iter().map(http::HeaderValue::as_bytes).collect();
    values.join(&b", "[..])
}

/// Nobody, unless somebody looks.
fn observer(demo: Option<Observer>) -> Option<Observer> {
    if demo.is_none() && !log::log_enabled!(log::Level::Trace) {
        return None;
    }
    Some(Arc::new(move |step, request| {
        log::trace!("{step:?} {} {}", request.method, request.uri);
        if let Some(demo) = &demo {
            demo(step, request);
        }
    }))
}
