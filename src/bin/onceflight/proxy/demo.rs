//! The demonstration: a slow built-in backend, many clients, and a count of backend requests.
//!
//! The traffic is real HTTP over loopback. During a round, the backend delays its responses until
//! all clients have reached the proxy. This makes the counts independent of the machine's speed.

use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::header::HOST;
use http::request::Parts;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use onceflight::layers::Step;
use tokio::runtime::{self, Runtime};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::command::CommandError;
use crate::net::{Body, Endpoint};
use crate::server::{Client, Handler, ResponseFuture, Server, text};

/// The simulated processing time of the backend.
const BACKEND_DELAY: Duration = Duration::from_millis(700);

const KEY: &str = "idempotency-key";

/// A round stops waiting for missing clients after this time.
const TIMEOUT: Duration = Duration::from_secs(30);

/// One client's request: a path, and for a POST, a key and a body.
type DemoRequest = (String, Option<(String, String)>);

/// The slow backend and the shared counters.
pub struct Demo {
    pub progress: Arc<Progress>,
    pub backend: SocketAddr,
    /// The runtime for the clients.
    runtime: Runtime,
}

/// The counts of the current round.
#[derive(Clone, Copy, Default)]
struct Counts {
    expected: usize,
    arrived: usize,
    waiting: usize,
    backend: usize,
    answered: usize,
    failed: usize,
}

#[derive(Default)]
pub struct Progress(watch::Sender<Counts>);

impl Demo {
    /// Starts the backend on a free port.
    pub fn start() -> Result<Self, CommandError> {
        let progress = Arc::new(Progress::default());
        let backend =
            Server::small("127.0.0.1:0", 1024, TIMEOUT, Arc::clone(&progress) as _)?.address;
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Self { progress, backend, runtime })
    }

    /// Runs all rounds. Returns `false` if a request failed or was not deduplicated.
    pub fn run(&self, proxy: SocketAddr) -> io::Result<bool> {
        let get = |path: String| -> DemoRequest { (path, None) };
        let order = |n: usize| -> DemoRequest {
            let (key, item) =
                if n.is_multiple_of(2) { ("order-1", "tea") } else { ("order-2", "coffee") };
            ("/orders".into(), Some((key.into(), format!("a cup of {item}"))))
        };
        let report = || (0..64).map(|_| get("/report".into())).collect();
        let pages = (0..60).map(|n| get(format!("/page/{}", n % 3))).collect();
        let orders = || (0..64).map(order).collect();
        let rounds: [(&str, Vec<DemoRequest>, usize); 5] = [
            ("64 clients GET the same URL", report(), 1),
            (
                "the same GETs again, which reach the backend because shared responses are not \
                 cached",
                report(),
                1,
            ),
            ("60 clients GET three URLs", pages, 3),
            ("64 clients POST two orders, each with its Idempotency-Key", orders(), 2),
            ("all of them retry, and get the stored responses", orders(), 0),
        ];
        let mut is_deduplicated = true;
        for (number, (title, requests, different)) in rounds.into_iter().enumerate() {
            writeln!(io::stdout(), "\nround {}: {title}", number + 1)?;
            let counts = self.round(proxy, &requests)?;
            is_deduplicated &= counts.backend == different && counts.failed == 0;
        }
        Ok(is_deduplicated)
    }

    fn round(&self, proxy: SocketAddr, requests: &[DemoRequest]) -> io::Result<Counts> {
        let expected = requests.len();
        self.progress.0.send_replace(Counts { expected, ..Counts::default() });
        let client =
            Arc::new(Endpoint::new(&format!("http://{proxy}"), None).map_err(io::Error::other)?);
        let counts = self.runtime.block_on(async {
            for request in requests {
                let client = Arc::clone(&client);
                let request = request.clone();
                let progress = Arc::clone(&self.progress);
                tokio::spawn(async move {
                    let ok = timeout(TIMEOUT, send(&client, request)).await == Ok(Some(()));
                    progress.0.send_modify(|counts| {
                        counts.answered += 1;
                        counts.failed += usize::from(!ok);
                    });
                });
            }
            self.progress.show().await
        })?;
        // After a round, the backend no longer waits for the expected clients to arrive. Otherwise
        // it could delay the user's own requests.
        self.progress.0.send_modify(|counts| counts.expected = 0);
        Ok(counts)
    }
}

/// Sends one request, and reads the whole response.
async fn send(proxy: &Endpoint, (path, order): DemoRequest) -> Option<()> {
    let request = Request::builder().uri(path).header(HOST, &proxy.authority);
    let request = match order {
        None => request.body(Full::default()),
        Some((key, body)) => {
            request.method(Method::POST).header(KEY, format!("\"{key}\"")).body(Full::from(body))
        }
    };
    let response = proxy.send(request.ok()?, Instant::now() + TIMEOUT).await.ok()?;
    let is_right = response.status() == StatusCode::OK;
    response.into_body().collect().await.ok().filter(|_| is_right).map(drop)
}

/// The progress counter also serves as the backend.
impl Handler for Progress {
    fn respond(self: Arc<Self>, _: &Arc<Client>, request: Request<Body>) -> ResponseFuture {
        Box::pin(async move {
            self.0.send_modify(|counts| counts.backend += 1);
            sleep(BACKEND_DELAY).await;
            let mut counts = self.0.subscribe();
            let _ = timeout(TIMEOUT, counts.wait_for(|now| now.arrived >= now.expected)).await;
            let line = format!("the backend's response to {} {}", request.method(), request.uri());
            text(StatusCode::OK, line)
        })
    }
}

impl Progress {
    /// Counts the clients that have reached the proxy, and those that wait there.
    pub fn count(&self, step: Step, request: &Parts) {
        self.0.send_modify(|counts| match step {
            Step::Asks | Step::Waits => {
                counts.arrived += 1;
                counts.waiting += 1;
            }
            // The request was counted as waiting when it queried the store.
            Step::Leads | Step::Replays if request.headers.contains_key(KEY) => counts.waiting -= 1,
            Step::Leads | Step::Replays | Step::Alone => counts.arrived += 1,
        });
    }

    /// Prints the counts: live on a terminal, and otherwise as one line at the end of the round.
    async fn show(&self) -> io::Result<Counts> {
        let mut out = io::stdout();
        let live = out.is_terminal();
        let mut counts = self.0.subscribe();
        loop {
            let now = *counts.borrow_and_update();
            let over = now.answered == now.expected;
            if live {
                write!(out, "\r\x1b[2K")?;
            }
            if over {
                return writeln!(out, "{now}").map(|()| now);
            }
            if live {
                write!(out, "{now}")?;
                out.flush()?;
            }
            // `self` owns the sender, so this cannot fail.
            let _ = counts.changed().await;
        }
    }
}

impl std::fmt::Display for Counts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { expected, arrived, waiting, backend, answered, failed } = self;
        // The line fits into 80 columns, so that it can be rewritten in place.
        write!(f, "  {arrived} arrived, {waiting} waited; ")?;
        write!(f, "{backend} of {expected} reached the backend; {answered} answered")?;
        if *failed > 0 {
            write!(f, ", {failed} failed")?;
        }
        Ok(())
    }
}

/// Prints commands to try while the demonstration keeps serving.
pub fn print_suggestions(proxy: SocketAddr) -> io::Result<()> {
    let mut out = io::stdout();
    writeln!(out, "\nTry it (press Ctrl-C to exit):")?;
    writeln!(out, "  for i in 1 2 3 4 5; do curl -si http://{proxy}/x & done | grep onceflight")?;
    writeln!(
        out,
        "  curl -si http://{proxy}/orders -d 'one cup' -H 'Idempotency-Key: \"order-3\"'   # twice"
    )?;
    out.flush()
}
