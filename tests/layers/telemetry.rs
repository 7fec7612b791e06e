//! Tests the `tracing` spans and `metrics` counters of the layers.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use axum::extract::OriginalUri;
use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit,
    with_local_recorder,
};
use onceflight::layers::CoalesceLayer;
use tower_layer::Layer;
use tracing_subscriber::fmt::format::FmtSpan;

use crate::keys::{Rules, layered, memory, order};
use crate::support::{Backend, get, read, run, send};

/// A recorder that stores counters by name and labels.
#[derive(Default)]
struct Counted(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

impl Recorder for Counted {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let labels: Vec<_> =
            key.labels().map(|it| format!(" {}={}", it.key(), it.value())).collect();
        let name = format!("{}{}", key.name(), labels.concat());
        let count = self.0.lock().unwrap().entry(name).or_default().clone();
        Counter::from_arc(count)
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        unreachable!("there is none")
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        unreachable!("there is none")
    }
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn each_response_has_a_span_and_is_counted() {
    // While only one dispatcher exists, tracing asks the thread that first reaches a span whether it
    // is enabled. Another test's thread would then disable the span for this test too.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let (counted, log) = (Counted::default(), Log::default());
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_writer(move || writer.clone())
        .with_span_events(FmtSpan::CLOSE)
        .with_ansi(false)
        .without_time()
        .finish();
    let orders = async {
        let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer);
        let first = send(&service, order(&[], "tea"));
        calls.next().await.respond(201, &[], "brewed");
        read(first).await;
        read(send(&service, order(&[], "tea"))).await;
        read(send(&service, order(&[], "coffee"))).await;

        let (backend, mut calls) = Backend::new();
        let mut page = get("/page");
        let whole = OriginalUri("/ada/page".parse().unwrap());
        page.extensions_mut().insert(whole); // A router nested at "/ada" gets this from axum.
        let page = send(&CoalesceLayer::new().layer(backend), page);
        calls.next().await.respond(200, &[], "42 pages");
        read(page).await;
    };
    tracing::subscriber::with_default(subscriber, || with_local_recorder(&counted, || run(orders)));

    let counted = counted.0.into_inner().unwrap();
    let counted: Vec<_> =
        counted.iter().map(|(name, count)| (&**name, count.load(Relaxed))).collect();
    assert_eq!(
        counted,
        [
            ("onceflight.requests onceflight.layer=coalesce onceflight.role=led", 1),
            ("onceflight.requests onceflight.layer=idempotency onceflight.role=led", 1),
            (
                "onceflight.requests onceflight.layer=idempotency onceflight.role=refused error.type=key-reused",
                1
            ),
            ("onceflight.requests onceflight.layer=idempotency onceflight.role=replayed", 1),
        ]
    );
    let log = String::from_utf8(log.0.lock().unwrap().clone()).unwrap();
    let spans: Vec<_> = log.lines().filter(|line| line.contains("close")).collect();
    assert_eq!(spans.len(), 4, "{log}");
    for (span, fields) in spans.iter().zip([
        r#"http.request.method=POST url.path="/orders" http.response.status_code=201 onceflight.role="led""#,
        r#"http.response.status_code=201 onceflight.role="replayed""#,
        r#"http.response.status_code=422 onceflight.role="refused" error.type="key-reused""#,
        r#"otel.name="coalesce" http.request.method=GET url.path="/ada/page""#,
    ]) {
        assert!(span.contains(fields), "{span}");
    }
    assert!(log.contains("WARN"), "the rejection's cause is logged: {log}");
}
