//! `tracing` spans and events, and `metrics` counters, for the layers. Without the feature
//! `telemetry`, these functions do nothing.
//!
//! Names follow OpenTelemetry's conventions, or start with `onceflight.` if there is none.

#[cfg(feature = "telemetry")]
pub(super) use on::{RequestSpan, current, instrument_response, of, within};

#[cfg(not(feature = "telemetry"))]
pub(super) use off::{RequestSpan, current, instrument_response, of, within};

#[cfg(not(feature = "telemetry"))]
mod off {
    use ::http::Request;

    #[derive(Clone, Copy)]
    pub struct RequestSpan;

    pub fn of<B>(_: &'static str, _: &Request<B>) -> RequestSpan {
        RequestSpan
    }

    pub fn current() -> RequestSpan {
        RequestSpan
    }

    pub fn within<T>(_: RequestSpan, task: T) -> T {
        task
    }

    pub fn instrument_response<T>(_: &'static str, _: RequestSpan, future: T) -> T {
        future
    }
}

#[cfg(feature = "telemetry")]
mod on {
    use ::http::{Request, Response};
    use metrics::Label;
    use tracing::field::Empty;
    use tracing::{Instrument, info_span};

    use super::super::original_uri;
    use crate::error::Error;
    use crate::http::Problem;
    use crate::table::Role;

    pub type RequestSpan = tracing::Span;

    /// Returns the span of the current request.
    pub fn current() -> RequestSpan {
        RequestSpan::current()
    }

    /// Runs a task in a request's span, even after the request has ended.
    pub fn within<T>(span: RequestSpan, task: impl Future<Output = T>) -> impl Future<Output = T> {
        task.instrument(span)
    }

    /// Returns a layer's span for a request.
    pub fn of<B>(layer: &'static str, request: &Request<B>) -> RequestSpan {
        info_span!(
            "onceflight",
            "otel.name" = layer,
            "http.request.method" = %request.method(),
            "url.path" = original_uri(request.uri(), request.extensions()).path(),
            "http.response.status_code" = Empty,
            "onceflight.role" = Empty,
            "error.type" = Empty,
        )
    }

    /// Runs a future in `span`, and records its response in the span and the counters.
    pub fn instrument_response<B, E>(
        layer: &'static str,
        span: RequestSpan,
        future: impl Future<Output = Result<Response<B>, E>>,
    ) -> impl Future<Output = Result<Response<B>, E>> {
        let report_span = span.clone();
        async move {
            let result = future.await;
            if let Ok(response) = &result {
                report(layer, response, &report_span);
            }
            result
        }
        .instrument(span)
    }

    fn report<B>(layer: &'static str, response: &Response<B>, span: &RequestSpan) {
        let extensions = response.extensions();
        let role = match extensions.get() {
            Some(Role::Shared) => "shared",
            Some(Role::Replayed) => "replayed",
            Some(Role::Bypassed) => "alone",
            Some(_) => "led",
            None => "refused",
        };
        span.record("http.response.status_code", response.status().as_u16());
        span.record("onceflight.role", role);
        let mut labels =
            vec![Label::new("onceflight.layer", layer), Label::new("onceflight.role", role)];
        if let Some(problem) = extensions.get::<Problem>() {
            span.record("error.type", problem.name());
            labels.push(Label::new("error.type", problem.name()));
        }
        metrics::counter!("onceflight.requests", labels).increment(1);
        if let Some(error) = extensions.get::<Error>() {
            tracing::warn!("{error}");
        }
    }
}
