//! Runs the timer of unread HTTP/2 responses without the proxy. A client cannot observe a stream's
//! wakeup, except in a race that it cannot force.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::rt::Executor;
use onceflight::layers::{BoxError, Memory};
use tokio::sync::mpsc;

use self::unread::{StreamExecutor, TimedBody};
use crate::memory::MB;

#[allow(dead_code, reason = "the timer of unread responses needs only part of this file")]
#[path = "../../src/bin/onceflight/net/idle_timer.rs"]
mod idle_timer;
#[path = "../../src/bin/onceflight/server/unread.rs"]
mod unread;

/// The names that the timer's source imports from the proxy's `crate::net`.
pub mod net {
    use std::task::Poll;

    use hyper::body::{Bytes, Frame};
    pub use onceflight::layers::BoxError;

    pub use super::idle_timer::IdleTimer;

    pub type FramePoll<T = Bytes> = Poll<Option<Result<Frame<T>, BoxError>>>;
}

type Reply = BoxBody<Bytes, BoxError>;

/// A stream that is woken during a window update can take the connection's window before older
/// streams. A client that reads its responses in order then waits forever.
#[tokio::test]
async fn waiting_stream_is_not_woken_periodically() {
    const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
    // The wait is longer than the interval at which an overdue response checks the memory.
    const WAIT: Duration = Duration::from_secs(2);
    let (report_poll, mut polls) = mpsc::unbounded_channel();
    StreamExecutor { idle_timeout: IDLE_TIMEOUT }.execute(async move {
        let reply = Full::from(vec![0; MB]).map_err(BoxError::from).boxed();
        let _unread = TimedBody::new(reply, Some(Memory::new(MB)));
        poll_fn(|_| {
            report_poll.send(()).unwrap();
            Poll::<()>::Pending
        })
        .await;
    });
    polls.recv().await.expect("the stream starts");

    tokio::time::sleep(WAIT).await;
    // After a stall of the machine, the stream's timer can fire together with this one. The yield
    // lets the stream run before the assertion.
    tokio::task::yield_now().await;
    assert_eq!(polls.try_recv(), Err(mpsc::error::TryRecvError::Empty));
}
