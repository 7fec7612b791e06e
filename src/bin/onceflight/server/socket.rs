//! A client's socket, as hyper sees it: reads and writes end in time, and interim responses are written in between.

use std::io::{self, IoSlice};
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::{HeaderMap, StatusCode, Version};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{sleep, timeout};

use super::client::Client;
use super::connections::ConnectionPlace;
use super::patience::Patience;
use super::quotes::Quotes;
use super::stream::ClientStream;

/// For how long a request is still read that was refused, so that its client gets the refusal: one whose body is too long,
/// and one that isn't right from its beginning. The second is also how long the client may be silent meanwhile.
pub const LINGER: Duration = Duration::from_secs(30);
pub const LINGER_BRIEFLY: Duration = Duration::from_secs(2);

/// After this time most clients that have left have refused what was sent to them.
const ROUND_TRIP: Duration = Duration::from_millis(50);

/// How long a connection stays open on which nothing is asked. Cloudflare keeps its own for 900 s, load balancers for less, and
/// a request that one of them sends on a connection that is just being closed fails.
const IDLE: Duration = Duration::from_secs(920);

#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub struct ClientSocket {
    stream: ClientStream,
    client: Arc<Client>,
    #[allow(dead_code, reason = "it ends with the socket, whatever protocol that comes to speak")]
    place: Arc<ConnectionPlace>,
    /// How long a client may be silent within a request.
    limit: Duration,
    reading: Patience,
    writing: Patience,
    /// The client's, when it was looked at last.
    turn: u32,
    /// When it was last asked whether it is still there.
    turn_asked: Option<u32>,
    /// Whether part of a head has come.
    in_head: bool,
    /// HTTP/2 has many requests at once, and may be silent while any is served. While none is, nothing else that a client
    /// sends counts: it answers pings for ever.
    is_shared: bool,
    has_expired: bool,
    first: Option<u8>,
    quotes: Quotes,
    /// The status of a refusal that was kept back.
    refusal: Option<String>,
    interim: Vec<u8>,
    /// The first byte of the next response was sent ahead of it.
    is_ahead: bool,
}

impl ClientSocket {
    pub fn new(stream: ClientStream, place: &Arc<ConnectionPlace>, limit: Duration) -> Self {
        Self {
            stream,
            client: Arc::clone(&place.client),
            place: Arc::clone(place),
            limit,
            reading: Patience::default(),
            writing: Patience::default(),
            turn: 0,
            turn_asked: None,
            in_head: false,
            is_shared: false,
            has_expired: false,
            first: None,
            quotes: Quotes::default(),
            refusal: None,
            interim: Vec::new(),
            is_ahead: false,
        }
    }

    /// It carries HTTP/2 from here on, of which this was read already.
    pub fn share(&mut self, read: &[u8]) {
        (self.is_shared, self.in_head) = (true, false);
        self.quotes.put_back(read);
    }

    /// Whether a request has begun to come, and there is no end of its head.
    pub fn is_in_head(&self) -> bool {
        self.in_head && self.turn == self.client.turn()
    }

    pub fn has_expired(&self) -> bool {
        self.has_expired
    }

    /// Whether what came first is how TLS begins.
    pub fn began_with_tls(&self) -> bool {
        self.first == Some(0x16)
    }

    /// hyper refuses a head that it can't read by an empty response. That is kept back, so that one can be sent that says why.
    /// Before a request has begun, nobody else says anything; what an earlier one was answered has our header.
    fn keeps_back(&mut self, bytes: &[u8]) -> bool {
        let Ok(text) = str::from_utf8(bytes) else { return false };
        let is_hypers = self.is_in_head()
            && text.starts_with("HTTP/1.1 4")
            && text.ends_with("\r\n\r\n")
            && text.contains("\r\ncontent-length: 0\r\n")
            && !text.contains("\r\nx-onceflight: ");
        if is_hypers {
            self.refusal = text.lines().next().map(|line| line["HTTP/1.1 ".len()..].into());
        }
        is_hypers
    }

    /// The status of what was kept back.
    pub fn take_refusal(&mut self) -> Option<String> {
        self.refusal.take()
    }

    /// Says that nothing more will be written, and reads what still comes, within bounds. To close on unread input is to
    /// reset the connection, and a reset can overtake the last response (413 to a client in the midst of its body).
    pub async fn linger(mut self, most: Duration) {
        let _ = self.stream.shutdown().await;
        let mut dropped = vec![0; 16 << 10];
        let reading = async {
            while let Ok(Ok(1..)) = timeout(LINGER_BRIEFLY, self.stream.read(&mut dropped)).await {}
        };
        let _ = timeout(most, reading).await;
    }

    /// Writes a response that hyper doesn't, and lingers.
    pub async fn refuse(mut self, status: &str, why: &str) {
        let date = httpdate::fmt_http_date(std::time::SystemTime::now());
        let len = why.len() + 1;
        let response = format!(
            "HTTP/1.1 {status}\r\ncontent-type: text/plain; charset=utf-8\r\ncontent-length: {len}\r\n\
             connection: close\r\ndate: {date}\r\n\r\n{why}\n"
        );
        if let Ok(Ok(())) = timeout(self.limit, self.stream.write_all(response.as_bytes())).await {
            self.linger(LINGER_BRIEFLY).await;
        }
    }

    fn reading_limit(&self) -> Option<Duration> {
        if self.client.is_tunnel() {
            return None;
        }
        let is_busy = self.client.is_busy();
        match (is_busy, self.in_head) {
            _ if self.is_shared && (is_busy || self.client.is_dismissed()) => None,
            (false, false) if self.client.has_asked() => Some(self.limit.max(IDLE)),
            _ => Some(self.limit),
        }
    }

    /// Finds out whether a client has left that waits for a response. One that has only ended its request looks the same,
    /// until something is sent to it: a 100 (Continue) is nothing to that one, and resets the connection of the other.
    /// HTTP/1.0 has no such response. There, the `H` that every response begins with goes ahead.
    fn poll_presence(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.client.take_question()
            && let Poll::Ready(has_ended) = self.stream.poll_end(cx)
            && has_ended?
            && self.turn_asked != Some(self.client.turn())
        {
            self.turn_asked = Some(self.client.turn());
            if self.client.awaits_head() == Some(Version::HTTP_10) {
                self.interim.push(b'H');
                self.is_ahead = true;
            } else {
                self.client.hint(self.client.latest(), StatusCode::CONTINUE, &HeaderMap::new());
            }
            let client = Arc::clone(&self.client);
            tokio::spawn(async move {
                sleep(ROUND_TRIP).await;
                client.ask();
            });
        }
        Ok(())
    }

    fn late(&mut self) -> io::Error {
        self.has_expired = true;
        io::ErrorKind::TimedOut.into()
    }

    fn poll_interim(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(more) = self.client.take_interim() {
            self.interim.extend_from_slice(&more);
        }
        while !self.interim.is_empty() {
            let wrote = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.interim))?;
            self.interim.drain(..wrote);
        }
        Poll::Ready(Ok(()))
    }

    /// What came of a write; one that takes too long fails.
    fn wrote<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.writing.restart();
            return written;
        }
        ready!(self.writing.poll(cx, self.limit));
        Poll::Ready(Err(self.late()))
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let turn = self.client.turn();
        if self.turn != turn {
            self.turn = turn;
            self.in_head = false;
            self.reading.restart();
        }
        if self.quotes.give(into) {
            return Poll::Ready(Ok(()));
        }
        let before = into.filled().len();
        if let Poll::Ready(read) = Pin::new(&mut self.stream).poll_read(cx, into) {
            if self.first.is_none() {
                self.first = into.filled().get(before).copied();
            }
            // A head has its time as a whole.
            if !self.in_head && !self.is_shared {
                let begins = !self.client.is_busy() && into.filled().len() > before;
                self.in_head = begins;
                let is_request = begins && self.client.is_between();
                self.quotes.begin(is_request);
                self.reading.restart();
            }
            self.quotes.escape(into, before);
            return Poll::Ready(read);
        }
        let Some(limit) = self.reading_limit() else { return Poll::Pending };
        ready!(self.reading.poll(cx, limit));
        if self.is_shared {
            // It hears which of its requests were served: another may be on its way.
            self.client.dismiss();
            return Poll::Pending;
        }
        Poll::Ready(Err(self.late()))
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.keeps_back(bytes) {
            return Poll::Ready(Ok(bytes.len()));
        }
        if mem::take(&mut self.is_ahead) {
            return Poll::Ready(Ok(1));
        }
        let written = match self.poll_interim(cx) {
            Poll::Ready(Ok(())) => Pin::new(&mut self.stream).poll_write(cx, bytes),
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => Poll::Pending,
        };
        self.wrote(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [all] = slices
            && self.keeps_back(all)
        {
            return Poll::Ready(Ok(all.len()));
        }
        if mem::take(&mut self.is_ahead) {
            return Poll::Ready(Ok(1));
        }
        let written = match self.poll_interim(cx) {
            Poll::Ready(Ok(())) => Pin::new(&mut self.stream).poll_write_vectored(cx, slices),
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => Poll::Pending,
        };
        self.wrote(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// hyper flushes when it has written all that it had.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.client.clear();
        self.poll_presence(cx)?;
        let flushed = match self.poll_interim(cx) {
            Poll::Ready(Ok(())) => Pin::new(&mut self.stream).poll_flush(cx),
            other => other,
        };
        self.wrote(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.refusal.is_some() {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
