//! Connections between nodes. A frame may be lost but is never delivered in part.
//!
//! Each node opens a write-only connection to every peer and receives on the connections that the
//! peers open. A peer connection starts with [`HELLO`], which is not valid JSON, so one port serves
//! both nodes and clients. A frame is a 4-byte little-endian length followed by that many bytes.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

/// The preamble of a peer connection.
pub const HELLO: [u8; 8] = *b"\0once/1\n";

/// Maximum number of frames queued for a peer. Further ones are dropped, and Raft resends them as
/// needed.
const MAX_QUEUED_FRAMES: usize = 256;
/// Maximum size of the queued frames. A larger frame, which must be a snapshot, is accepted only if
/// the queue is empty, so at most one copy is in flight.
const MAX_QUEUED_BYTES: usize = 64 << 20;

/// Delay between connection attempts.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// Timeout for connecting and for each write.
const IO_TIMEOUT: Duration = Duration::from_secs(2);

/// A non-blocking link to one peer, which drops the frames that it cannot send.
pub struct Link {
    frames: Sender<Vec<u8>>,
    /// Total size of the frames not yet written.
    waiting: Arc<AtomicUsize>,
}

impl Link {
    pub fn new(address: String) -> Self {
        let (sender, frames) = bounded(MAX_QUEUED_FRAMES);
        let waiting = Arc::new(AtomicUsize::new(0));
        let link = Self { frames: sender, waiting: Arc::clone(&waiting) };
        thread::spawn(move || write_all(&address, &frames, &waiting));
        link
    }

    /// Returns `true` if any frames have not been written yet.
    pub fn is_busy(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }

    pub fn send(&self, frame: Vec<u8>) {
        let (len, waiting) = (frame.len(), self.waiting.load(Relaxed));
        if waiting > 0 && waiting + len > MAX_QUEUED_BYTES {
            return;
        }
        self.waiting.fetch_add(len, Relaxed);
        if self.frames.try_send(frame).is_err() {
            self.waiting.fetch_sub(len, Relaxed);
        }
    }
}

fn write_all(address: &str, frames: &Receiver<Vec<u8>>, waiting: &AtomicUsize) {
    let mut connection = None;
    for frame in frames {
        let stream = match connection.take() {
            Some(stream) => Ok(stream),
            None => connect(address),
        };
        connection =
            stream.and_then(|mut stream| write_frame(&mut stream, &frame).map(|()| stream)).ok();
        waiting.fetch_sub(frame.len(), Relaxed);
        if connection.is_none() {
            // Discard the backlog. It is outdated, and Raft resends whatever the peer needs.
            frames.try_iter().for_each(|frame| _ = waiting.fetch_sub(frame.len(), Relaxed));
            thread::sleep(RECONNECT_DELAY);
        }
    }
}

fn connect(address: &str) -> io::Result<TcpStream> {
    let unknown = || io::Error::new(io::ErrorKind::NotFound, "no such address");
    let address = address.to_socket_addrs()?.next().ok_or_else(unknown)?;
    let mut stream = TcpStream::connect_timeout(&address, IO_TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    stream.write_all(&HELLO)?;
    Ok(stream)
}

/// Writes a frame with a single call, so that it usually fits in one packet.
pub fn write_frame(to: &mut impl Write, frame: &[u8]) -> io::Result<()> {
    let len = u32::try_from(frame.len()).map_err(io::Error::other)?;
    let mut bytes = Vec::with_capacity(4 + frame.len());
    bytes.extend_from_slice(&len.to_le_bytes());
    bytes.extend_from_slice(frame);
    to.write_all(&bytes)
}

/// Reads the next complete frame. After an error, the connection is unusable.
pub fn read_frame(from: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut len = [0; 4];
    from.read_exact(&mut len)?;
    let len = u32::from_le_bytes(len) as usize;
    let mut frame = Vec::new();
    // Grow the buffer as data arrives, so that a bogus length cannot reserve memory.
    from.take(len as u64).read_to_end(&mut frame)?;
    if frame.len() < len {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(frame)
}
