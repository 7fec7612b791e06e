//! The settings of an [`IdempotencyLayer`](super::IdempotencyLayer), and the extension with which
//! its inner service reports whether it executed a request.

use std::any::Any;
use std::sync::Arc;

use super::background::{ExecutionCounter, SpawnHook};
use super::{Memory, StepObserver, cors};
use crate::http::outcome::OnDoubt;
use crate::http::{Idempotency, Keep};

/// Whether a request was executed. An inner service can insert this into its response's extensions.
/// Otherwise the status and headers decide, as for the [middlewares](crate::http).
///
/// ```
/// use http::{Response, StatusCode};
/// use onceflight::layers::Executed;
///
/// let mut response = Response::new("no connection to the bank");
/// *response.status_mut() = StatusCode::BAD_GATEWAY;
/// response.extensions_mut().insert(Executed::No); // releases the key despite the 5xx
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Executed {
    /// The request was executed, so the response is stored and replayed whatever its status is.
    /// After an error there is no response, and retries get 409 `outcome-unknown`.
    Yes,
    /// The request wasn't executed, for example because connecting failed. The key is released.
    No,
    /// The outcome is unknown, for example because the connection broke before the response
    /// arrived. By default, retries get 409 `outcome-unknown`: see
    /// [`at_most_once`](super::IdempotencyLayer::at_most_once). A gateway's 502, 503 or 504
    /// ([`Keep::is_gateways`]) implies an unknown outcome, except for a 503 with `Retry-After`.
    Unknown,
}

impl From<Executed> for Keep {
    fn from(executed: Executed) -> Self {
        match executed {
            Executed::Yes => Self::Response,
            Executed::No => Self::NothingHappened,
            Executed::Unknown => Self::MayHaveHappened,
        }
    }
}

type ErrorClassifier = Arc<dyn Fn(&dyn Any) -> Option<Executed> + Send + Sync>;

#[derive(Clone)]
pub(super) struct LayerSettings {
    pub idempotency: Arc<Idempotency>,
    pub at_most_once: Option<bool>,
    pub hold: Option<bool>,
    pub classify: Option<ErrorClassifier>,
    pub spawn: Option<SpawnHook>,
    pub running: Arc<ExecutionCounter>,
    pub preflight: cors::PreflightPolicy,
    pub memory: Memory,
    pub observer: StepObserver,
}

impl LayerSettings {
    /// Returns the policy of the rules, as changed by the layer's own options.
    pub fn on_doubt(&self) -> OnDoubt {
        let of_rules = self.idempotency.on_doubt();
        let at_most_once = self.at_most_once == Some(true) || of_rules == OnDoubt::AtMostOnce;
        let blocks_by_default = self.at_most_once.is_none() && of_rules == OnDoubt::Block;
        OnDoubt::new(at_most_once, self.hold.unwrap_or(blocks_by_default))
    }
}
