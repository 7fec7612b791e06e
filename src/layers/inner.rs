//! The bounds on the service that a layer wraps.

use ::http::{Request, Response};
use tower_service::Service;

use super::{Body, HttpBody};

/// A service that the layers can wrap. It is implemented for every cloneable service that takes and
/// returns HTTP bodies.
///
/// ```
/// use onceflight::layers::{CoalesceLayer, CoalesceService, HttpBody, Inner};
/// use tower_layer::Layer;
///
/// /// Coalesces identical requests to any service.
/// fn once<S: Inner<B>, B: HttpBody>(service: S) -> CoalesceService<S> {
///     CoalesceLayer::new().layer(service)
/// }
/// ```
pub trait Inner<B>:
    Service<Request<Body<B>>, Response = Response<Self::Reply>, Error: Send + 'static, Future: Send>
    + Clone
    + Send
    + 'static
{
    /// The body type of the service's responses.
    type Reply: HttpBody;
}

impl<S, B, R> Inner<B> for S
where
    S: Service<Request<Body<B>>, Response = Response<R>, Error: Send + 'static, Future: Send>
        + Clone
        + Send
        + 'static,
    R: HttpBody,
{
    type Reply = R;
}

/// Takes the service that was polled to readiness, and leaves a clone, which may not be ready.
pub(super) fn take_ready<S: Clone>(inner: &mut S) -> S {
    let clone = inner.clone();
    std::mem::replace(inner, clone)
}
