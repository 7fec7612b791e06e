//! Tests how stalled downloads and requests with a key divide one memory limit.

use std::time::Duration;

use http::{Method, Response};
use onceflight::Role;
use onceflight::layers::{Body, CoalesceLayer, Identity, Memory, Step};

use crate::coalesce::{Setup, send_identical};
use crate::keys::{self, Rules, layered, order};
use crate::support::{TestBody, get, next_chunk, read, request, run, send};

const LIMIT: usize = 1_200_000;
/// A response of this length fills the memory that reads may use.
const STALLED_LEN: usize = LIMIT / 3 * 2;
/// A further response of this length fills the memory that requests with a key need.
const CLIP_LEN: usize = LIMIT / 4 * 3 - STALLED_LEN;
const WINDOW: Duration = Duration::from_secs(600);

/// A limit of which a stalled client holds two thirds.
struct BusyMemory {
    memory: Memory,
    _stalled: Response<Body<TestBody>>,
}

impl BusyMemory {
    async fn new() -> Self {
        let memory = Memory::new(LIMIT);
        let mut setup = Setup::new(|layer| layer.memory(memory.clone()));
        let [fast, stalled] = send_identical(&mut setup, 2).await.try_into().unwrap();
        setup.calls.next().await.respond(200, &[], vec![b'x'; STALLED_LEN]);
        read(fast).await;
        assert_eq!(memory.used(), STALLED_LEN);
        Self { memory, _stalled: stalled.await.unwrap().unwrap() }
    }

    fn setup(&self, configure: impl FnOnce(CoalesceLayer) -> CoalesceLayer) -> Setup {
        Setup::new(|layer| configure(layer.memory(self.memory.clone())))
    }

    async fn assert_payment_succeeds(&self) {
        let (service, mut calls) =
            layered(&keys::memory(), Rules::default(), |layer| layer.memory(self.memory.clone()));
        let payment = send(&service, order(&[], "tea"));
        tokio::spawn(async move { calls.next().await.respond(201, &[], "paid") });
        assert_eq!(read(payment).await.status, 201);
    }
}

fn clip() -> String {
    "x".repeat(CLIP_LEN)
}

#[test]
fn shared_download_leaves_memory_for_a_payment() {
    run(async {
        let busy = BusyMemory::new().await;
        let mut setup = busy.setup(|layer| layer);
        let [first, second] = send_identical(&mut setup, 2).await.try_into().unwrap();
        setup.calls.next().await.respond(200, &[], clip());
        let mut body = first.await.unwrap().unwrap().into_body();
        busy.assert_payment_succeeds().await;
        setup.expect_bypass(second).await;
        assert_eq!(next_chunk(&mut body).await.unwrap().unwrap().len(), CLIP_LEN);
    });
}

#[test]
fn public_download_leaves_memory_for_a_payment() {
    let mut identity = Identity::default();
    identity.public("/a");
    run(async {
        let busy = BusyMemory::new().await;
        let mut setup = busy.setup(|layer| layer.identity(identity));
        let pending = setup.send(get("/a"), Step::Leads).await;
        setup.calls.next().await.respond(200, &[], clip());
        let mut body = pending.await.unwrap().unwrap().into_body();
        busy.assert_payment_succeeds().await;
        assert_eq!(next_chunk(&mut body).await.unwrap().unwrap().len(), CLIP_LEN);
    });
}

#[test]
fn cached_stream_leaves_memory_for_a_payment() {
    run(async {
        let busy = BusyMemory::new().await;
        let mut setup = busy.setup(|layer| layer.window(WINDOW));
        let pending = setup.send(get("/a"), Step::Leads).await;
        let source = setup.calls.next().await.stream(&[]);
        let mut body = pending.await.unwrap().unwrap().into_body();
        source.send(clip());
        assert_eq!(next_chunk(&mut body).await.unwrap().unwrap().len(), CLIP_LEN);
        busy.assert_payment_succeeds().await;
        source.send("end");
        assert_eq!(next_chunk(&mut body).await.unwrap().unwrap(), "end");
    });
}

#[test]
fn searched_page_leaves_memory_for_a_payment() {
    const CHUNKS: usize = 10;
    run(async {
        let busy = BusyMemory::new().await;
        let mut setup = busy.setup(|layer| layer);
        let [first, second] = send_identical(&mut setup, 2).await.try_into().unwrap();
        let source = setup.calls.next().await.stream(&[("content-type", "text/html")]);
        (0..CHUNKS).for_each(|_| source.send("x".repeat(CLIP_LEN / CHUNKS)));
        drop(source);
        tokio::spawn(async move { setup.calls.next().await.respond(200, &[], clip()) });
        assert_eq!(read(second).await.text.len(), CLIP_LEN);
        busy.assert_payment_succeeds().await;
        assert_eq!(read(first).await.text.len(), CLIP_LEN);
    });
}

#[test]
fn limit_for_reads_disconnects_no_reader_of_a_stream() {
    run(async {
        let busy = BusyMemory::new().await;
        let mut setup = busy.setup(|layer| layer);
        let readers = send_identical(&mut setup, 2).await;
        let source = setup.calls.next().await.stream(&[]);
        (0..2).for_each(|_| source.send("x".repeat(CLIP_LEN / 2)));
        drop(source);
        for reader in readers {
            assert_eq!(read(reader).await.text.len(), CLIP_LEN);
        }
    });
}

#[test]
fn limit_for_reads_disconnects_no_reader_of_a_public_page() {
    const PAGE_LEN: usize = STALLED_LEN + CLIP_LEN;
    let mut identity = Identity::default();
    identity.public("/a");
    run(async {
        let mut setup = Setup::new(|layer| layer.memory(Memory::new(LIMIT)).identity(identity));
        let readers = send_identical(&mut setup, 2).await;
        let source = setup.calls.next().await.stream(&[]);
        source.send("x".repeat(STALLED_LEN));
        source.send(clip());
        drop(source);
        let page = "x".repeat(PAGE_LEN);
        tokio::spawn(async move { setup.calls.next().await.respond(200, &[], page) });
        for reader in readers {
            assert_eq!(read(reader).await.text.len(), PAGE_LEN);
        }
    });
}

#[test]
fn limit_for_reads_repeats_no_coalesced_write() {
    let mut identity = Identity::default();
    identity.coalesce([Method::POST]);
    run(async {
        let busy = BusyMemory::new().await;
        let mut setup = busy.setup(|layer| layer.identity(identity));
        let _first = setup.send(request("POST", "/a", &[], "tea"), Step::Leads).await;
        let second = setup.send(request("POST", "/a", &[], "tea"), Step::Waits).await;
        setup.calls.next().await.respond(200, &[], clip());
        tokio::select! {
            response = read(second) => assert_eq!(response.role, Some(Role::Shared)),
            _ = setup.calls.next() => panic!("the write was executed again"),
        }
    });
}
