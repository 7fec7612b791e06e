//! The demonstration: a slow backend of its own, a crowd of clients, and the count that matters.
//!
//! Requests and responses are real HTTP over loopback. The backend takes a while for each request,
//! and during a round it also waits until the whole crowd has arrived at the proxy: so the numbers
//! are the same on a slow machine.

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
use tokio::time::{sleep, timeout};

use crate::command::Failed;
use crate::net::{Body, Endpoint};
use crate::server::{Client, Handler, ResponseFuture, Server, text};

/// What the backend pretends to work for.
const WORK: Duration = Duration::from_millis(700);

const KEY: &str = "idempotency-key";

/// A round whose crowd isn't complete by then goes on without it.
const PATIENCE: Duration = Duration::from_secs(30);

/// What one client of a round sends: a path, and to POST to it, a key and a body.
type Shot = (String, Option<(String, String)>);

/// The slow backend, and what everybody counts.
pub struct Demo {
    pub board: Arc<Board>,
    pub backend: SocketAddr,
    /// The clients'.
    runtime: Runtime,
}

/// What has happened in this round so far.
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
pub struct Board(watch::Sender<Counts>);

impl Demo {
    /// Starts the backend on a free port.
    pub fn start() -> Result<Self, Failed> {
        let board = Arc::new(Board::default());
        let backend =
            Server::small("127.0.0.1:0", 1024, PATIENCE, Arc::clone(&board) as _)?.address;
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Self { board, backend, runtime })
    }

    /// All rounds; false if the backend saw more requests than there are different ones.
    pub fn run(&self, proxy: SocketAddr) -> io::Result<bool> {
        let get = |path: String| -> Shot { (path, None) };
        let order = |n: usize| -> Shot {
            let (key, item) =
                if n.is_multiple_of(2) { ("order-1", "tea") } else { ("order-2", "coffee") };
            ("/orders".into(), Some((key.into(), format!("a cup of {item}"))))
        };
        let report = || (0..64).map(|_| get("/report".into())).collect();
        let pages = (0..60).map(|n| get(format!("/page/{}", n % 3))).collect();
        let orders = || (0..64).map(order).collect();
        let rounds: [(&str, Vec<Shot>, usize); 5] = [
            ("64 clients GET the same URL", report(), 1),
            ("once more: those responses were shared, and not kept", report(), 1),
            ("60 clients GET three URLs", pages, 3),
            ("64 clients POST two orders, each with its Idempotency-Key", orders(), 2),
            ("they all try again, and get the responses that were kept", orders(), 0),
        ];
        let mut as_promised = true;
        for (number, (title, shots, different)) in rounds.into_iter().enumerate() {
            writeln!(io::stdout(), "\nround {}: {title}", number + 1)?;
            let counts = self.round(proxy, &shots)?;
            as_promised &= counts.backend == different && counts.failed == 0;
        }
        Ok(as_promised)
    }

    fn round(&self, proxy: SocketAddr, shots: &[Shot]) -> io::Result<Counts> {
        let expected = shots.len();
        self.board.0.send_replace(Counts { expected, ..Counts::default() });
        let client =
            Arc::new(Endpoint::new(&format!("http://{proxy}"), None).map_err(io::Error::other)?);
        let counts = self.runtime.block_on(async {
            for shot in shots {
                let (client, shot) = (Arc::clone(&client), shot.clone());
                let board = Arc::clone(&self.board);
                tokio::spawn(async move {
                    let ok = timeout(PATIENCE, shoot(&client, shot)).await == Ok(Some(()));
                    board.0.send_modify(|counts| {
                        counts.answered += 1;
                        counts.failed += usize::from(!ok);
                    });
                });
            }
            self.board.show().await
        })?;
        // Nobody holds the backend up after its round, so that curl finds it slow and nothing else.
        self.board.0.send_modify(|counts| counts.expected = 0);
        Ok(counts)
    }
}

/// One client: a request, the whole response.
async fn shoot(proxy: &Endpoint, (path, order): Shot) -> Option<()> {
    let request = Request::builder().uri(path).header(HOST, &proxy.authority);
    let request = match order {
        None => request.body(Full::default()),
        Some((key, body)) => {
            request.method(Method::POST).header(KEY, format!("\"{key}\"")).body(Full::from(body))
        }
    };
    let response = proxy.send(request.ok()?).await.ok()?;
    let is_right = response.status() == StatusCode::OK;
    response.into_body().collect().await.ok().filter(|_| is_right).map(drop)
}

/// The backend's work.
impl Handler for Board {
    fn respond(self: Arc<Self>, _: &Arc<Client>, request: Request<Body>) -> ResponseFuture {
        Box::pin(async move {
            self.0.send_modify(|counts| counts.backend += 1);
            sleep(WORK).await;
            let mut counts = self.0.subscribe();
            let _ = timeout(PATIENCE, counts.wait_for(|now| now.arrived >= now.expected)).await;
            let line = format!("the backend's answer to {} {}", request.method(), request.uri());
            text(StatusCode::OK, line)
        })
    }
}

impl Board {
    /// Counts the clients that have arrived at the proxy, and those that wait there.
    pub fn count(&self, step: Step, request: &Parts) {
        self.0.send_modify(|counts| match step {
            Step::Asks | Step::Waits => {
                counts.arrived += 1;
                counts.waiting += 1;
            }
            // It had asked the store before, and needn't wait after all.
            Step::Leads | Step::Replays if request.headers.contains_key(KEY) => counts.waiting -= 1,
            Step::Leads | Step::Replays | Step::Alone => counts.arrived += 1,
        });
    }

    /// Shows the counts until the round is over: in place on a terminal; elsewhere one line at its end.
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
            // The sender is this board's.
            let _ = counts.changed().await;
        }
    }
}

impl std::fmt::Display for Counts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { expected, arrived, waiting, backend, answered, failed } = self;
        // Short enough to be rewritten in place on a terminal of 80 columns.
        write!(f, "  {arrived} arrived, {waiting} waited; ")?;
        write!(f, "{backend} of {expected} reached the backend; {answered} answered")?;
        if *failed > 0 {
            write!(f, ", {failed} failed")?;
        }
        Ok(())
    }
}

/// What to type while it goes on serving.
pub fn invite(proxy: SocketAddr) -> io::Result<()> {
    let mut out = io::stdout();
    writeln!(out, "\nTry it (Ctrl-C ends it):")?;
    writeln!(out, "  for i in 1 2 3 4 5; do curl -si http://{proxy}/x & done | grep onceflight")?;
    writeln!(
        out,
        "  curl -si http://{proxy}/orders -d 'one cup' -H 'Idempotency-Key: \"order-3\"'   # twice"
    )?;
    out.flush()
}
