//! Tests how the body of a shared response reaches its readers.

use std::convert::Infallible;
use std::future::poll_fn;
use std::mem::ManuallyDrop;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use http::{Request, Response};
use http_body::Body as _;
use onceflight::layers::{Body, CoalesceLayer, Memory, Step};
use tower_layer::Layer;
use tower_service::Service;

use crate::coalesce::{Setup, send_identical};
use crate::support::{TestBody, get, next_chunk, read, run, spawn};

/// All readers get the head immediately, and each reads at its own pace.
#[test]
fn an_endless_response_is_streamed_to_all() {
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let all = send_identical(&mut setup, 3).await;
        let source = setup.calls.next().await.stream(&[("content-type", "application/x-ndjson")]);
        let mut bodies = Vec::new();
        for pending in all {
            bodies.push(pending.await.unwrap().unwrap().into_body());
        }
        let [quick, slow, gone] = &mut bodies[..] else { unreachable!() };
        for text in ["1", "2", "3"] {
            source.send(text);
            assert_eq!(next_chunk(quick).await.unwrap().unwrap(), text);
        }
        assert_eq!(next_chunk(gone).await.unwrap().unwrap(), "1");
        for text in ["1", "2", "3"] {
            assert_eq!(next_chunk(slow).await.unwrap().unwrap(), text);
        }
        drop(bodies);
        source.dropped().await;
    });
}

/// A reader that has consumed all chunks polls for more, even if the previous polling reader has
/// left.
#[test]
fn no_reader_depends_on_another() {
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let mut all = send_identical(&mut setup, 2).await;
        let source = setup.calls.next().await.stream(&[]);
        let mut second = all.pop().unwrap().await.unwrap().unwrap().into_body();
        let mut first = all.pop().unwrap().await.unwrap().unwrap().into_body();
        let waits = spawn(async move { next_chunk(&mut second).await.unwrap().unwrap() });
        tokio::task::yield_now().await;
        let polls = spawn(async move { next_chunk(&mut first).await.is_some() });
        tokio::task::yield_now().await;
        polls.abort();
        assert!(polls.await.is_err());
        source.send("all the same");
        assert_eq!(waits.await.unwrap(), "all the same");
    });
}

type Meanwhile = Box<dyn FnOnce() + Send>;

/// An inner service whose response becomes ready during a poll that still returns `Pending`. A
/// callback runs at that point.
#[derive(Clone, Default)]
struct Late(Arc<Mutex<Option<Meanwhile>>>);

impl Service<Request<Body<TestBody>>> for Late {
    type Response = Response<TestBody>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<TestBody>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<Body<TestBody>>) -> Self::Future {
        let (meanwhile, mut is_there) = (Arc::clone(&self.0), false);
        Box::pin(poll_fn(move |cx| {
            if is_there {
                return Poll::Ready(Ok(Response::new(TestBody::whole("hello"))));
            }
            let meanwhile = meanwhile.lock().unwrap().take();
            if let Some(meanwhile) = meanwhile {
                is_there = true;
                cx.waker().wake_by_ref();
                meanwhile();
            }
            Poll::Pending
        }))
    }
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, SeqCst);
    }
}

/// The response arrives while the first reader polls. The second reader is woken, but can't take
/// the future. It must be woken again, because the first reader then leaves.
#[test]
fn reader_woken_during_another_poll_is_woken_again() {
    let late = Late::default();
    let mut service = CoalesceLayer::new().layer(late.clone());
    let woken = Arc::<Woken>::default();
    let waker = Waker::from(Arc::clone(&woken));
    let mut first = service.call(get("/a"));
    let second = Arc::new(Mutex::new(service.call(get("/a"))));
    let poll_second = {
        let second = Arc::clone(&second);
        move || second.lock().unwrap().as_mut().poll(&mut Context::from_waker(&waker)).is_ready()
    };
    let mut noop = Context::from_waker(Waker::noop());
    assert!(first.as_mut().poll(&mut noop).is_pending());
    assert!(!poll_second());
    *late.0.lock().unwrap() = Some(Box::new({
        let (woken, poll_second) = (Arc::clone(&woken), poll_second.clone());
        move || assert!(woken.0.swap(false, SeqCst) && !poll_second())
    }));
    assert!(first.as_mut().poll(&mut noop).is_pending());
    drop(first);
    assert!(woken.0.load(SeqCst) && poll_second());
}

#[test]
fn lagging_reader_is_disconnected_without_delaying_others() {
    const CHUNK: &[u8] = &[b'x'; 100_000];
    let memory = Memory::new(1 << 20);
    for (max_body, limit) in [(250_000 / 4, &memory), (1 << 30, &Memory::new(300_000))] {
        let mut setup = Setup::new(|layer| layer.max_body(max_body).memory(limit.clone()));
        run(async {
            let mut bodies = Vec::new();
            let all = send_identical(&mut setup, 3).await;
            let source = setup.calls.next().await.stream(&[]);
            for pending in all {
                bodies.push(pending.await.unwrap().unwrap().into_body());
            }
            let [quick, behind, slow] = &mut bodies[..] else { unreachable!() };
            for number in 0..5 {
                source.send(CHUNK);
                assert_eq!(next_chunk(quick).await.unwrap().unwrap().len(), CHUNK.len());
                assert!(limit.used() <= limit.limit());
                if number > 0 {
                    assert_eq!(next_chunk(behind).await.unwrap().unwrap().len(), CHUNK.len());
                }
            }
            let error = next_chunk(slow).await.unwrap().unwrap_err().to_string();
            assert!(error.contains("too far behind"), "{error}");
        });
        assert_eq!(limit.used(), 0, "all memory is released");
    }
}

/// The declared length is reserved up front. If it doesn't fit, the response isn't shared.
#[test]
fn response_with_a_declared_length_disconnects_no_reader() {
    let memory = Memory::new(400_000);
    let mut setup = Setup::new(|layer| layer.memory(memory.clone()));
    run(async {
        let all = send_identical(&mut setup, 2).await;
        setup.calls.next().await.respond(200, &[], vec![b'x'; 200_000]);
        for pending in all {
            assert_eq!(read(pending).await.text.len(), 200_000);
        }
        assert_eq!(memory.used(), 0);
        let mut all = send_identical(&mut setup, 2).await;
        setup.calls.next().await.respond(200, &[], vec![b'x'; 350_000]);
        setup.expect_bypass(all.pop().unwrap()).await;
        assert_eq!(read(all.pop().unwrap()).await.text.len(), 350_000);
        // The response was shareable, so later requests don't bypass.
        drop(setup.send(get("/a"), Step::Leads).await);
    });
}

#[test]
fn body_error_reaches_all_readers() {
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let all = send_identical(&mut setup, 2).await;
        let source = setup.calls.next().await.stream(&[]);
        source.send("half");
        source.fail();
        for pending in all {
            let mut body = pending.await.unwrap().unwrap().into_body();
            assert_eq!(next_chunk(&mut body).await.unwrap().unwrap(), "half");
            assert_eq!(
                next_chunk(&mut body).await.unwrap().unwrap_err().to_string(),
                "the connection broke"
            );
        }
    });
}

/// One reader holds the last waker of a task, and that task owns another reader of the same fetch.
#[test]
fn leaving_reader_drops_its_waker_outside_the_lock() {
    struct Task(
        #[allow(dead_code, reason = "it ends with the task")] Mutex<Option<Body<TestBody>>>,
    );
    #[expect(clippy::manual_noop_waker, reason = "the waker must own the task")]
    impl Wake for Task {
        fn wake(self: Arc<Self>) {}
    }
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let mut all = send_identical(&mut setup, 2).await;
        // Dropping the source would wake the fetch, and so hang too if the test fails.
        let _source = ManuallyDrop::new(setup.calls.next().await.stream(&[]));
        let mut one = all.remove(0).await.unwrap().unwrap().into_body();
        let other = all.remove(0).await.unwrap().unwrap().into_body();
        let task = Arc::new(Task(Mutex::new(Some(other))));
        let weak_task = Arc::downgrade(&task);
        let waker = Waker::from(task);
        assert!(Pin::new(&mut one).poll_frame(&mut Context::from_waker(&waker)).is_pending());
        drop(waker);
        let (done, is_done) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            drop(one);
            done.send(()).unwrap();
        });
        is_done.recv_timeout(crate::support::MAX_WAIT).expect("it isn't stuck");
        assert_eq!(weak_task.strong_count(), 0, "the fetch should not keep the waker");
    });
}
