//! Tests the layers inside a nested axum router, which strips its prefix from each URL.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Path;
use axum::routing::{get, post};
use http::Request;
use http_body_util::BodyExt as _;
use onceflight::IdempotencyTable;
use onceflight::http::Idempotency;
use onceflight::layers::{CoalesceLayer, IdempotencyLayer};
use onceflight::store::MemoryStore;
use tower_http::limit::RequestBodyLimitLayer;
use tower_layer::Layer as _;
use tower_service::Service;

use self::axum_core::body::{Body, Inner};
use crate::support::run;

/// Two users, whose URLs differ only in the prefix, share neither pages nor orders.
#[test]
fn nested_prefixes_separate_requests() {
    async fn name(Path(user): Path<String>) -> String {
        user
    }
    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let user = Router::new()
        .route("/profile", get(name))
        .route("/orders", post(name))
        .layer(CoalesceLayer::new().window(Duration::from_secs(3600)))
        .layer(IdempotencyLayer::new(Idempotency::new(table)));
    let mut app = Router::new().nest("/users/{user}", user);
    run(async {
        for (method, path) in [("GET", "profile"), ("POST", "orders")] {
            for user in ["ada", "bob", "ada"] {
                let request = Request::builder()
                    .method(method)
                    .uri(format!("/users/{user}/{path}"))
                    .header("idempotency-key", "1")
                    .body(axum::body::Body::empty());
                let response = app.call(request.unwrap()).await.unwrap();
                let body = response.into_body().collect().await.unwrap().to_bytes();
                assert_eq!(body, user, "{method}");
            }
        }
    });
}

/// Imitates the body type of another axum version.
mod axum_core {
    pub mod body {
        pub type Inner = http_body_util::Empty<bytes::Bytes>;
        pub struct Body(pub Inner);

        impl http_body::Body for Body {
            type Data = bytes::Bytes;
            type Error = std::convert::Infallible;

            fn poll_frame(
                mut self: std::pin::Pin<&mut Self>,
                cx: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Option<Result<http_body::Frame<Self::Data>, Self::Error>>>
            {
                std::pin::Pin::new(&mut self.0).poll_frame(cx)
            }
        }
    }
}

type UnknownRequest = Request<onceflight::layers::Body<Body>>;

/// An inner service for that body type.
#[derive(Clone)]
struct Unknown;
impl Service<UnknownRequest> for Unknown {
    type Response = http::Response<Inner>;
    type Error = std::convert::Infallible;
    type Future = std::future::Ready<Result<Self::Response, Self::Error>>;

    fn poll_ready(
        &mut self,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Result<(), Self::Error>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: UnknownRequest) -> Self::Future {
        unreachable!("it is refused")
    }
}

#[test]
fn unsupported_axum_version_is_rejected() {
    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let mut service = IdempotencyLayer::new(Idempotency::new(table)).layer(Unknown);
    let request = Request::post("/orders").header("idempotency-key", "1");
    let response = run(service.call(request.body(Body(Inner::new())).unwrap())).unwrap();
    assert_eq!(response.status(), 503);
    let error = response.extensions().get::<onceflight::Error>().unwrap();
    assert!(error.to_string().contains("axum"), "{error}");
}

/// The router of another axum version calls its routes without this version's `OriginalUri`. Another
/// layer can wrap the body, whose type then reveals no version.
#[test]
fn route_without_the_original_uri_is_rejected() {
    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let wrap_body = RequestBodyLimitLayer::new(usize::MAX);
    let mut route =
        post(async || "placed").layer((wrap_body, IdempotencyLayer::new(Idempotency::new(table))));
    let order = || {
        let request = Request::post("/orders").header("idempotency-key", "1");
        request.body(axum::body::Body::empty()).unwrap()
    };
    assert_eq!(run(route.call(order())).unwrap().status(), 503);
    let mut router = Router::new().route("/orders", route);
    assert_eq!(run(router.call(order())).unwrap().status(), 200);
}
