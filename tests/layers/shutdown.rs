//! Tests the shutdown of axum servers that have open connections, and orders whose clients have
//! disconnected.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use axum::Router;
use axum::routing::{get, post};
use onceflight::IdempotencyTable;
use onceflight::http::Idempotency;
use onceflight::layers::{IdempotencyLayer, finished};
use onceflight::store::Store;
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::LocalSet;

use crate::keys::memory;
use crate::logs::Log;
use crate::support::MAX_WAIT;

/// The timeout of `finished`.
const LIMIT: Duration = Duration::from_secs(8);

/// `finished` waits for all servers in the process, so these tests run one at a time.
static SERIAL: Mutex<()> = Mutex::new(());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flavor {
    OneWorker,
    Workers,
    CurrentThread,
    LocalSet,
}

const ALL: [Flavor; 4] =
    [Flavor::OneWorker, Flavor::Workers, Flavor::CurrentThread, Flavor::LocalSet];

/// A server program whose orders finish only after its server has stopped.
struct Shop {
    store: Arc<dyn Store>,
    flavor: Flavor,
    has_state: bool,
    /// Whether the program awaits `finished` before it exits.
    waits: bool,
    /// Whether the orders ever finish.
    writes: bool,
    charged: Arc<AtomicUsize>,
    written: Arc<AtomicUsize>,
}

impl Shop {
    fn new(flavor: Flavor, has_state: bool) -> Self {
        let (charged, written) = Default::default();
        Self { store: memory(), flavor, has_state, waits: true, writes: true, charged, written }
    }

    fn app(&self, begins: mpsc::UnboundedSender<()>, stopped: watch::Receiver<bool>) -> Router {
        let (charged, written) = (Arc::clone(&self.charged), Arc::clone(&self.written));
        let ends = self.writes;
        let order = move || async move {
            charged.fetch_add(1, SeqCst);
            begins.send(()).unwrap();
            stopped.clone().wait_for(|stopped| *stopped && ends).await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await; // The runtime's timers must still work.
            written.fetch_add(1, SeqCst);
            "ordered"
        };
        let layer = || {
            let table = IdempotencyTable::over(Arc::clone(&self.store)).unwrap();
            IdempotencyLayer::new(Idempotency::new(table))
        };
        let refunds = Router::new().route("/refunds", post(order.clone())).layer(layer());
        let app = Router::new()
            .route("/orders", post(order.clone()))
            .route("/tips", post(order))
            .route("/health", get(|| async { "well" }))
            .layer(layer())
            .merge(refunds);
        if self.has_state { app.with_state(()) } else { app }
    }

    /// Runs the program, and stops it when `clients` returns. Returns how long its shutdown took.
    fn run<T: Send>(
        &self,
        clients: impl FnOnce(SocketAddr, &mut mpsc::UnboundedReceiver<()>) -> T + Send,
    ) -> Duration {
        let (begins, mut orders) = mpsc::unbounded_channel();
        let (has_stopped, stopped) = watch::channel(false);
        let (stop, stop_signal) = oneshot::channel::<()>();
        let app = self.app(begins, stopped);
        let mut runtime = match self.flavor {
            Flavor::OneWorker | Flavor::Workers => Builder::new_multi_thread(),
            Flavor::CurrentThread | Flavor::LocalSet => Builder::new_current_thread(),
        };
        let workers = if self.flavor == Flavor::Workers { 3 } else { 1 };
        // If a worker blocks, no spare thread can replace it.
        let runtime = runtime.worker_threads(workers).max_blocking_threads(1).enable_all();
        let runtime = runtime.build().unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        thread::scope(|scope| {
            let clients = scope.spawn(move || {
                let stay = clients(address, &mut orders);
                stop.send(()).unwrap();
                (Instant::now(), stay)
            });
            let main = async {
                let stop_signal = async { drop(stop_signal.await) };
                axum::serve(listener, app).with_graceful_shutdown(stop_signal).await.unwrap();
                has_stopped.send_replace(true);
                if self.waits {
                    finished().await;
                }
            };
            match self.flavor {
                Flavor::LocalSet => runtime.block_on(LocalSet::new().run_until(main)),
                _ => runtime.block_on(main),
            }
            drop(runtime); // as `#[tokio::main]` does
            let ended = Instant::now();
            let (stopped_at, _stay) = clients.join().unwrap();
            ended - stopped_at
        })
    }

    fn count(&self) -> (usize, usize) {
        (self.charged.load(SeqCst), self.written.load(SeqCst))
    }

    /// Retries an order at a new server, and returns the response.
    fn retry(&self, path: &str) -> String {
        let mut response = String::new();
        self.run(|address, _| response = order(address, path).end());
        response
    }
}

/// A connection on which a request has been sent.
struct Client(TcpStream);

impl Client {
    fn new(address: SocketAddr, request: &str) -> Self {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(MAX_WAIT)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        Self(stream)
    }

    /// Reads the response up to `end`, and keeps the connection open.
    fn read_until(mut self, end: &str) -> Self {
        let mut response = Vec::new();
        while !response.ends_with(end.as_bytes()) {
            let mut byte = [0];
            self.0.read_exact(&mut byte).unwrap();
            response.push(byte[0]);
        }
        self
    }

    fn end(mut self) -> String {
        let mut response = String::new();
        self.0.read_to_string(&mut response).unwrap();
        response
    }
}

fn order(address: SocketAddr, path: &str) -> Client {
    let headers = "host: shop\r\nidempotency-key: 7\r\nconnection: close\r\ncontent-length: 3";
    Client::new(address, &format!("POST {path} HTTP/1.1\r\n{headers}\r\n\r\ntea"))
}

fn health(address: SocketAddr) -> Client {
    Client::new(address, "GET /health HTTP/1.1\r\nhost: shop\r\n\r\n").read_until("well")
}

/// Sends orders, and disconnects once they have started. Returns some idle connections.
fn order_and_disconnect(
    address: SocketAddr,
    begun: &mut mpsc::UnboundedReceiver<()>,
    paths: &[&str],
) -> Vec<Client> {
    let idle = (0..4).map(|_| health(address)).collect();
    let orders: Vec<_> = paths.iter().map(|path| order(address, path)).collect();
    for _ in &orders {
        begun.blocking_recv().unwrap();
    }
    idle
}

const PATHS: [&str; 3] = ["/orders", "/tips", "/refunds"];

#[test]
fn finished_waits_for_orders_of_disconnected_clients() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    for (flavor, has_state) in ALL.iter().flat_map(|flavor| [(*flavor, false), (*flavor, true)]) {
        let shop = Shop::new(flavor, has_state);
        let took = shop.run(|address, begun| order_and_disconnect(address, begun, &PATHS));
        assert_eq!(shop.count(), (3, 3), "{flavor:?}, {has_state}");
        assert!(took < LIMIT, "{flavor:?}, {has_state}: {took:?}");
        for path in PATHS {
            let response = shop.retry(path);
            assert!(
                response.starts_with("HTTP/1.1 200 ") && response.ends_with("ordered"),
                "{response}"
            );
        }
        assert_eq!(shop.count(), (3, 3), "{flavor:?}, {has_state}");
    }
}

/// This holds with the default options too. The log names the call that the program lacks.
#[test]
fn order_cancelled_by_shutdown_is_not_repeated() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    for (flavor, has_state) in ALL.iter().flat_map(|flavor| [(*flavor, false), (*flavor, true)]) {
        let log = Log::start();
        let shop = Shop { waits: false, writes: false, ..Shop::new(flavor, has_state) };
        let took = shop.run(|address, begun| order_and_disconnect(address, begun, &PATHS));
        assert!(took < LIMIT, "{flavor:?}, {has_state}: {took:?}");
        for path in PATHS {
            let response = shop.retry(path);
            assert!(response.contains("outcome-unknown"), "{flavor:?}, {has_state}: {response}");
        }
        assert_eq!(shop.count(), (3, 0), "{flavor:?}, {has_state}");
        assert!(!log.lines_with("await onceflight::layers::finished()").is_empty());
    }
}

/// The timeout applies once, however many routes and layers there are.
#[test]
fn finished_times_out_once_for_all_layers() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let shop = Shop { writes: false, ..Shop::new(Flavor::Workers, true) };
    let took = shop.run(|address, begun| order_and_disconnect(address, begun, &PATHS));
    assert!((LIMIT..2 * LIMIT).contains(&took), "{took:?}");
    assert!(shop.retry("/orders").contains("outcome-unknown"));
}

/// An order without a client is in progress meanwhile.
#[test]
fn closing_connections_do_not_wait_for_orders() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    for (flavor, has_state) in
        [(Flavor::OneWorker, false), (Flavor::OneWorker, true), (Flavor::Workers, false)]
    {
        let shop = Shop::new(flavor, has_state);
        shop.run(|address, begun| {
            order_and_disconnect(address, begun, &PATHS);
            let start = Instant::now();
            (0..20).for_each(|_| drop(health(address)));
            assert!(start.elapsed() < LIMIT, "{flavor:?}, {has_state}: {:?}", start.elapsed());
        });
        assert_eq!(shop.count(), (3, 3), "{flavor:?}, {has_state}");
    }
}
