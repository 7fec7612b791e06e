//! Support for connection poolers such as `PgBouncer`.
//!
//! A pooler may run each transaction in a different server session, and lend that session to other
//! clients in between. The store therefore keeps no session state: each statement is sent
//! unprepared, in a transaction that applies its own settings. The whole transaction takes one
//! round trip. `LISTEN` is unavailable.
//!
//! A pooler is detected by comparing two process IDs: the one that the server sends at startup (for
//! use in cancel requests), and the result of `pg_backend_pid()`. A pooler has to invent the first
//! ID, because the backend process changes. The two IDs therefore differ behind a pooler.

use std::future::{Future, Ready, ready};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::join3;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_postgres::{CancelToken, Client, Error};

/// Starts a transaction with the settings of `connection::SETUP`. The planner settings matter
/// because any session may cache a plan and reuse it for later statements.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED;
    SET LOCAL plan_cache_mode TO force_generic_plan; SET LOCAL enable_seqscan TO off; SET LOCAL enable_sort TO off;
    SET LOCAL jit TO off; SET LOCAL lock_timeout TO '100ms'; SET LOCAL statement_timeout TO 0";

/// Returns the backend process ID that the server sent at startup.
pub(super) fn startup_pid(token: &CancelToken) -> Option<i32> {
    // The driver exposes the ID only in cancel requests, so write a cancel request to an in-memory
    // buffer.
    let mut request = Recorder(Vec::new());
    token.cancel_query_raw(&mut request, SkipHandshake).now_or_never()?.ok()?;
    let (process, _secret) = request.0.last_chunk::<8>()?.split_first_chunk()?;
    Some(i32::from_be_bytes(*process))
}

/// Runs one statement in its own transaction.
pub(super) async fn in_own_transaction<T>(
    client: &Client,
    statement: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    // Each future sends its query when first polled, and `join3` polls the futures in the order of
    // its arguments. If the statement fails, COMMIT rolls the transaction back.
    let all = join3(client.batch_execute(BEGIN), statement, client.batch_execute("COMMIT"));
    let (begin_result, done, commit_result) = all.await;
    begin_result?;
    let done = done?;
    commit_result.map(|()| done)
}

/// A fake stream that records writes and accepts the TLS request. `SkipHandshake` then skips the
/// handshake.
struct Recorder(Vec<u8>);

struct SkipHandshake;

impl<'a> TlsConnect<&'a mut Recorder> for SkipHandshake {
    type Stream = &'a mut Recorder;
    type Error = io::Error;
    type Future = Ready<io::Result<&'a mut Recorder>>;

    fn connect(self, recorder: &'a mut Recorder) -> Self::Future {
        ready(Ok(recorder))
    }
}

impl TlsStream for &mut Recorder {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

impl AsyncRead for Recorder {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        buffer.put_slice(b"S");
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Recorder {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.extend(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
