//! A TCP listener that closes when it is dropped, so that a finished test retains no descriptors.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

pub struct Listener {
    address: SocketAddr,
    is_closed: Arc<AtomicBool>,
}

impl Listener {
    /// Listens on a free port, and calls `serve` on a new thread for each connection.
    pub fn spawn(serve: impl Fn(TcpStream) + Send + Sync + 'static) -> Self {
        let socket = TcpListener::bind("127.0.0.1:0").expect("a port should be free");
        let address = socket.local_addr().expect("the socket should be bound");
        let is_closed = Arc::new(AtomicBool::new(false));
        let listener = Self { address, is_closed: Arc::clone(&is_closed) };
        let serve = Arc::new(serve);
        thread::spawn(move || {
            let attempts = socket.incoming().take_while(|_| !is_closed.load(Ordering::SeqCst));
            // Outside Linux, `accept` can fail because the peer has already reset its connection.
            for stream in attempts.flatten() {
                let serve = Arc::clone(&serve);
                thread::spawn(move || serve(stream));
            }
        });
        listener
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        // A connection is the only portable way to wake a thread that is blocked in `accept`.
        let _ = TcpStream::connect(self.address);
    }
}
