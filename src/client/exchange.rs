//! A request that one caller sends for all who have the same one.

use std::sync::Arc;
use std::time::Duration;

use ureq::Body;
use ureq::http::Response;

use super::shared::{self, GivenOutcome, SentOutcome, SharedFailure, TakenResponse};
use super::stream::SharedStream;
use super::{Call, EventKind};
use crate::asynchronous::OwnedLead;
use crate::error::Error;

pub(super) struct Exchange {
    pub call: Call,
    pub lead: OwnedLead<Vec<u8>, Arc<GivenOutcome>>,
}

impl Exchange {
    /// Returns the leader's response, and sees to it that the others have theirs.
    pub fn land(
        self,
        answer: Result<Response<Body>, ureq::Error>,
    ) -> Result<Response<Body>, ureq::Error> {
        let settings = self.call.settings;
        match shared::take(answer, self.call.options.max_response, self.call.readers) {
            TakenResponse::Whole(outcome) if outcome.is_timeout() && self.call.repeatable => {
                self.cancel();
                outcome.give(&settings)
            }
            TakenResponse::Whole(outcome) => self.complete(outcome).outcome.give(&settings),
            TakenResponse::Failed(outcome, error) => {
                match (outcome.is_timeout(), self.call.repeatable) {
                    (true, true) => self.cancel(),
                    (true, false) => drop(self.complete(SentOutcome::lost())),
                    (false, _) => drop(self.complete(outcome)),
                }
                Err(error)
            }
            TakenResponse::TooLong(response) => {
                self.decline();
                settings.apply(response)
            }
            TakenResponse::Stream(head, source) => {
                let stream = SharedStream::new(&self.call, head, source);
                let response = stream.respond(); // first: the last reader that leaves closes the stream
                self.complete(SentOutcome::Stream(stream));
                settings.apply(response)
            }
            TakenResponse::Live(head, reader) => {
                let inner = Arc::clone(&self.call.inner);
                Ok(inner.live.respond(self.call.hash(), self, head, reader))
            }
        }
    }

    /// Everybody who waits has the outcome, and only what isn't a failure is kept.
    pub fn complete(self, outcome: SentOutcome) -> Arc<GivenOutcome> {
        let Self { call, lead } = self;
        let ttl = call.ttl_of(&outcome);
        let kind = if outcome.is_failure() { EventKind::Failed } else { EventKind::Led };
        let given = Arc::new(GivenOutcome { turn: call.turn, outcome });
        let waiters = lead.followers();
        let settled = lead.complete_for(given.clone(), ttl).map_err(|refused| refused.error);
        call.over(kind, waiters, settled);
        given
    }

    pub fn end(self, outcome: SentOutcome) {
        if outcome.is_timeout() && self.call.repeatable {
            self.cancel();
        } else {
            self.complete(outcome);
        }
    }

    /// Another caller may have more time.
    pub fn cancel(self) {
        let waiters = self.lead.followers();
        self.call.over(EventKind::Failed, waiters, self.lead.cancel());
    }

    /// The response isn't for others: they send their own request, unless it mustn't be executed twice.
    pub fn decline(self) {
        let Self { call, lead } = self;
        let waiters = lead.followers();
        let settled = if call.repeatable {
            lead.decline()
        } else {
            let why = "the response to an identical request is too long to share: look for the effect of that request";
            let outcome = SentOutcome::Failure(SharedFailure::Other(why.into()));
            let given = Arc::new(GivenOutcome { turn: call.turn, outcome });
            lead.complete_for(given, Duration::ZERO).map_err(|refused| refused.error)
        };
        call.over(EventKind::Declined, waiters, settled);
    }

    /// The longest response that is shared.
    pub fn most(&self) -> usize {
        self.call.options.max_response
    }
}

impl Call {
    /// How long later requests get this outcome.
    pub(super) fn ttl_of(&self, outcome: &SentOutcome) -> Duration {
        if matches!(outcome, SentOutcome::Stream(_)) {
            Duration::MAX // it says itself when it is over
        } else if outcome.is_passing() {
            Duration::ZERO
        } else if outcome.is_no_store() {
            self.window
        } else {
            self.options.ttl
        }
    }

    /// A lead that couldn't be settled has no followers any more, and the response is this caller's.
    fn over(&self, kind: EventKind, waiters: usize, _settled: Result<(), Error>) {
        self.tell(kind, waiters);
    }
}
