//! Calls that can be applied to both the real table and the reference model.

use onceflight::session::SessionBegin;
use onceflight::{Error, ErrorKind, Response, SessionTable};

use crate::model::{Model, ModelResponse, OwnedRequest, SessionLimits};

#[derive(Clone, Debug)]
pub enum Call {
    Register(Vec<u8>, Vec<u8>, u64),
    Begin(OwnedRequest, u64),
    Record(OwnedRequest, i32, Vec<u8>),
    Peek(OwnedRequest),
    KeepAlive(Vec<u8>, u64, u64),
    Unregister(Vec<u8>),
    UnregisterIncarnation(Vec<u8>, u64),
    PeekRequest(OwnedRequest),
    SetLimits(SessionLimits),
    Expire(u64),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Incarnation(u64),
    Begun(ModelResponse),
    Recorded(ModelResponse),
    Known(ModelResponse),
    Done,
    Limits,
    Expired(u64),
    Rejected(ErrorKind),
}

impl Outcome {
    pub fn name(&self) -> String {
        match self {
            Self::Incarnation(_) => "registrations".into(),
            Self::Begun(None) => "leads".into(),
            Self::Begun(Some(_)) => "replays".into(),
            Self::Recorded(_) => "records".into(),
            Self::Known(_) => "peeks".into(),
            Self::Done => "done".into(),
            Self::Limits => "limits".into(),
            Self::Expired(0) => "none expired".into(),
            Self::Expired(_) => "expired".into(),
            Self::Rejected(kind) => format!("{kind:?}"),
        }
    }

    fn of<T, E>(result: Result<T, E>, wrap: impl FnOnce(T) -> Self) -> Self
    where
        Rejection: From<E>,
    {
        result.map_or_else(|error| Self::Rejected(Rejection::from(error).0), wrap)
    }
}

pub struct Rejection(ErrorKind);

impl From<ErrorKind> for Rejection {
    fn from(kind: ErrorKind) -> Self {
        Self(kind)
    }
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Self(error.kind())
    }
}

fn to_model_response(response: Option<&Response>) -> ModelResponse {
    response.map(|response| (response.status(), response.data().to_vec()))
}

impl Call {
    pub fn apply_to_model(&self, model: &mut Model) -> Outcome {
        match self {
            Self::Register(client, nonce, now) => {
                Outcome::of(model.register(client, nonce, *now), Outcome::Incarnation)
            }
            Self::Begin(request, now) => Outcome::of(model.begin(request, *now), Outcome::Begun),
            Self::Record(request, status, data) => {
                Outcome::of(model.record(request, *status, data), Outcome::Recorded)
            }
            Self::Peek(it) => {
                Outcome::of(model.peek(&it.client, it.incarnation, it.seq), Outcome::Known)
            }
            Self::KeepAlive(client, incarnation, now) => {
                Outcome::of(model.keep_alive(client, *incarnation, *now), |()| Outcome::Done)
            }
            Self::Unregister(client) => Outcome::of(model.unregister(client), |()| Outcome::Done),
            Self::UnregisterIncarnation(client, incarnation) => {
                Outcome::of(model.unregister_incarnation(client, *incarnation), |()| Outcome::Done)
            }
            Self::PeekRequest(it) => Outcome::of(model.peek_request(it), Outcome::Known),
            Self::SetLimits(limits) => Outcome::of(model.set_limits(*limits), |()| Outcome::Limits),
            Self::Expire(now) => Outcome::of(model.expire(*now), Outcome::Expired),
        }
    }

    pub fn apply_to_table(&self, table: &mut SessionTable) -> Outcome {
        match self {
            Self::Register(client, nonce, now) => {
                Outcome::of(table.register(client, nonce, *now), Outcome::Incarnation)
            }
            Self::Begin(request, now) => {
                Outcome::of(table.begin(&request.request(), *now), |begun| match begun {
                    SessionBegin::Lead => Outcome::Begun(None),
                    SessionBegin::Replayed(response) => {
                        Outcome::Begun(to_model_response(Some(&response)))
                    }
                })
            }
            Self::Record(request, status, data) => {
                let recorded = table.record(&request.request(), *status, data);
                Outcome::of(recorded, |response| {
                    Outcome::Recorded(to_model_response(Some(&response)))
                })
            }
            Self::Peek(it) => {
                Outcome::of(table.peek(&it.client, it.incarnation, it.seq), |known| {
                    Outcome::Known(to_model_response(known.as_ref()))
                })
            }
            Self::KeepAlive(client, incarnation, now) => {
                Outcome::of(table.keep_alive(client, *incarnation, *now), |()| Outcome::Done)
            }
            Self::Unregister(client) => Outcome::of(table.unregister(client), |()| Outcome::Done),
            Self::UnregisterIncarnation(client, incarnation) => {
                Outcome::of(table.unregister_incarnation(client, *incarnation), |()| Outcome::Done)
            }
            Self::PeekRequest(it) => Outcome::of(table.peek_request(&it.request()), |known| {
                Outcome::Known(to_model_response(known.as_ref()))
            }),
            Self::SetLimits(limits) => {
                Outcome::of(table.set_limits(limits.limits()), |()| Outcome::Limits)
            }
            Self::Expire(now) => Outcome::of(table.expire(*now), Outcome::Expired),
        }
    }
}
