//! Read-only lookups, which let a leader respond to a retry without appending to the log.

use super::reply::SessionReply;
use super::{SEQUENTIAL, SessionRequest, SessionTable, creates_session};
use crate::error::{Error, ErrorKind};
use crate::response::Response;

impl SessionTable {
    /// Returns the cached response to a request without changing the table. A leader can use it to
    /// respond to a retry without appending to the log.
    ///
    /// `None` means that this replica has not executed the request, so the request should be
    /// proposed. While the log has unapplied entries, one of them may still create the session. In
    /// that case only these results are final: a response, [`SeqStale`](ErrorKind::SeqStale) and
    /// [`Fenced`](ErrorKind::Fenced).
    ///
    /// # Errors
    /// [`Expired`](ErrorKind::Expired), [`Fenced`](ErrorKind::Fenced),
    /// [`SeqStale`](ErrorKind::SeqStale), [`TooLarge`](ErrorKind::TooLarge).
    pub fn peek(
        &self,
        client: impl AsRef<[u8]>,
        incarnation: u64,
        seq: u64,
    ) -> Result<Option<Response>, Error> {
        let request = SessionRequest::new(client.as_ref(), incarnation, seq);
        self.find_reply(&request)?.map(SessionReply::response).transpose()
    }

    /// Like [`peek`](Self::peek), but also compares the digest, as [`begin`](Self::begin) does.
    ///
    /// # Errors
    /// Any error from `peek`, or [`Conflict`](ErrorKind::Conflict) if the sequence number was used
    /// with a different digest.
    pub fn peek_request(&self, request: &SessionRequest<'_>) -> Result<Option<Response>, Error> {
        let reply = self.find_reply(request)?;
        let to_response = |reply: &SessionReply| match request.incarnation {
            SEQUENTIAL => reply.response(),
            _ => reply.replay(request.digest.as_ref()),
        };
        reply.map(to_response).transpose()
    }

    #[inline(always)]
    fn find_reply(&self, request: &SessionRequest<'_>) -> Result<Option<&SessionReply>, Error> {
        let SessionRequest { client, incarnation, seq, .. } = *request;
        let slot = match self.lru.find(client) {
            Some(slot) if !self.is_expired(slot) => slot,
            _ if creates_session(incarnation, seq) => return Ok(None),
            _ => return Err(ErrorKind::Expired.into()),
        };
        let session = self.lru.get(slot);
        if incarnation != session.incarnation {
            self.incarnations.check(session, incarnation)?;
            if incarnation == SEQUENTIAL {
                return session.sequential_reply(seq, request.digest.as_ref());
            }
        }
        session.cached_reply(seq)
    }

    /// Returns the request's result if no unapplied log entry can change it.
    ///
    /// A client that does not register may have started a new session in an unapplied entry and
    /// reused its sequence numbers. The results for such a client are therefore final only if
    /// `behind` is false, which means that the node has applied all entries of previous leaders.
    pub(super) fn final_result(
        &self,
        request: &SessionRequest<'_>,
        behind: bool,
    ) -> Option<Result<Response, Error>> {
        if behind && !request.has_incarnation() {
            return None;
        }
        let slot = self.lru.find(request.client).filter(|&slot| !self.is_expired(slot));
        let session = self.lru.get(slot?);
        if request.incarnation == SEQUENTIAL {
            return match session.sequential_reply(request.seq, request.digest.as_ref()) {
                Ok(reply) => reply.map(SessionReply::response),
                Err(error) => Some(Err(error)),
            };
        }
        let lookup = self
            .incarnations
            .check(session, request.incarnation)
            .and_then(|()| session.lookup(request.seq, self.limits.window));
        match lookup {
            Ok(reply) => reply.map(|reply| reply.replay(request.digest.as_ref())),
            Err(error) => match error.kind() {
                ErrorKind::Fenced | ErrorKind::SeqStale => Some(Err(error)),
                _ => None,
            },
        }
    }
}
