//! Builds the response that a request gets from the outcome of a fetch.

use std::time::Duration;

use ::http::header::AGE;
use ::http::{Response, response};

use super::fetch::{HeadOutcome, InnerError};
use super::reader::FetchReader;
use super::sharing::CacheMetadata;
use crate::layers::Body;
use crate::layers::body::Boxed;
use crate::platform::clock;
use crate::table::Role;

pub(super) type ResponseResult<R, E> = Result<Response<Body<R>>, E>;

/// Converts the outcome of a fetch into its sender's result.
pub(super) fn for_sender<R, E: 'static>(
    reader: FetchReader,
    outcome: HeadOutcome,
) -> ResponseResult<R, E> {
    match outcome {
        HeadOutcome::Shared(head) => Ok(with_role(shared(&head, reader, None), Role::Led)),
        HeadOutcome::Own(response, role) => Ok(own(response, role)),
        HeadOutcome::Failed(failure) => Err(error(failure)),
        HeadOutcome::Nothing => unreachable!("the sender always gets a response or an error"),
    }
}

pub(super) fn error<E: 'static>(failure: InnerError) -> E {
    *failure.downcast().expect("the error has this service's error type")
}

/// Builds a response whose body is shared with other readers.
pub(super) fn shared<R>(
    head: &response::Parts,
    reader: FetchReader,
    cached: Option<CacheMetadata>,
) -> Response<Body<R>> {
    let mut response = Response::from_parts(head.clone(), Body::boxed(Box::pin(reader)));
    if let Some(cached) = cached {
        let resident = Duration::from_nanos(clock::now().saturating_sub(cached.received));
        response.headers_mut().insert(AGE, (cached.age + resident).as_secs().into());
    }
    with_role(response, if cached.is_some() { Role::Replayed } else { Role::Shared })
}

/// Builds a response that no other reader gets.
pub(super) fn own<R>(response: Response<Boxed>, role: Role) -> Response<Body<R>> {
    with_role(response.map(Body::boxed), role)
}

pub(super) fn with_role<B>(mut response: Response<B>, role: Role) -> Response<B> {
    response.extensions_mut().insert(role);
    response
}
