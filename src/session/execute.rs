//! Applies requests from the log. A new request is executed, and a duplicate gets the cached
//! response.

use super::errors::request_not_begun;
use super::lru::ClientSlot;
use super::open_request::{OpenRequest, RequestLookup, VacantReply};
use super::reply::SessionReply;
use super::{SEQUENTIAL, SessionRequest, SessionTable, creates_session};
use crate::error::{Error, ErrorKind};
use crate::response::Response;

/// The result of [`SessionTable::begin`].
///
/// ```
/// use onceflight::SessionTable;
/// use onceflight::session::{SessionBegin, SessionRequest};
///
/// let mut sessions = SessionTable::builder().build()?;
/// let request = SessionRequest::implicit(b"client", 1);
/// if sessions.begin(&request, 1_000)? == SessionBegin::Lead {
///     sessions.record(&request, 0, b"done")?; // Execute the request first.
/// }
/// assert!(matches!(sessions.begin(&request, 2_000)?, SessionBegin::Replayed(_)));
/// # Ok::<(), onceflight::Error>(())
/// ```
#[must_use = "after `Lead`, the table rejects all changes until `record` or `abandon` is called"]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionBegin {
    /// The request is new. Execute it, then call [`record`](SessionTable::record).
    Lead,
    /// The request was already executed and produced this response.
    Replayed(Response),
}

/// The result of [`SessionTable::apply`].
///
/// ```
/// use onceflight::SessionTable;
/// use onceflight::session::SessionRequest;
///
/// let mut sessions = SessionTable::builder().build()?;
/// let request = SessionRequest::implicit(b"client", 1);
/// let mut apply = |now| sessions.apply(&request, now, || (0, "done"));
/// assert!(!apply(1_000)?.replayed);
/// assert!(apply(2_000)?.replayed);
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The response to send to the client.
    pub response: Response,
    /// Whether the response was replayed from an earlier execution.
    pub replayed: bool,
}

impl SessionTable {
    /// Decides whether to execute a request or to replay its cached response.
    ///
    /// This first removes the sessions that have expired at `now_ms`, then finds the client's
    /// session and discards the replies that the request acknowledges. The result depends on the
    /// sequence number:
    ///
    /// | Sequence number | Result |
    /// |-|-|
    /// | already acknowledged | [`SeqStale`](ErrorKind::SeqStale) |
    /// | beyond the window | [`WindowFull`](ErrorKind::WindowFull) |
    /// | executed with a different digest | [`Conflict`](ErrorKind::Conflict) |
    /// | executed, but the response was not cached | [`TooLarge`](ErrorKind::TooLarge) |
    /// | executed | [`Replayed`](SessionBegin::Replayed) |
    /// | not executed yet (any order is allowed) | [`Lead`](SessionBegin::Lead) |
    ///
    /// # Errors
    /// The errors in the table above, and these, which are checked first:
    ///
    /// - [`Expired`](ErrorKind::Expired), [`Fenced`](ErrorKind::Fenced): the session has ended. An
    ///   earlier copy of the request may have been executed.
    /// - [`Malformed`](ErrorKind::Malformed): the sequence number is 0 or `u64::MAX`, the
    ///   acknowledgement exceeds the sequence number, or the client name is too long.
    /// - [`Overloaded`](ErrorKind::Overloaded): the request would create a session, but the table
    ///   is full and [rejects new clients](super::Builder::refuse_when_full).
    /// - [`Invalid`](ErrorKind::Invalid): another request is still in progress.
    ///
    /// Do not execute the request after an error.
    #[inline]
    pub fn begin(
        &mut self,
        request: &SessionRequest<'_>,
        now_ms: u64,
    ) -> Result<SessionBegin, Error> {
        Ok(match self.look_up_request(request, now_ms)? {
            RequestLookup::Lead(mut vacant) => {
                vacant.open(request);
                SessionBegin::Lead
            }
            RequestLookup::Replayed(response) => SessionBegin::Replayed(response),
        })
    }

    /// The common part of `begin` and `apply`. For a new request, the result borrows the session so
    /// that `apply` can record the response without a second lookup.
    #[inline(always)]
    fn look_up_request(
        &mut self,
        request: &SessionRequest<'_>,
        now_ms: u64,
    ) -> Result<RequestLookup<'_>, Error> {
        self.check_no_open_request()?;
        request.check()?;
        self.advance(now_ms);
        let slot = self.find_or_admit(request)?;
        let window = self.limits.window;
        let session = self.lru.touch(slot, self.clock);
        let seq = request.seq;
        let implicit_ack = || (seq + 1).saturating_sub(window.into());
        let ack = match request.ack {
            ack if request.incarnation == SEQUENTIAL => {
                if let Some(changes) = &mut self.changes {
                    changes.mark_changed(slot);
                }
                if let Some(reply) = session.sequential_reply(seq, request.digest.as_ref())? {
                    return reply.response().map(RequestLookup::Replayed);
                }
                ack.max(implicit_ack())
            }
            0 if session.nonce.is_none() => implicit_ack(),
            ack => ack,
        };
        if let Some(changes) = &mut self.changes {
            changes.mark_changed(slot);
            changes.floor_raised |= ack > session.floor();
        }
        let (freed, spare) = session.raise_floor(ack);
        self.bytes -= freed;
        if let Some(reply) = session.lookup(seq, window)? {
            return reply.replay(request.digest.as_ref()).map(RequestLookup::Replayed);
        }
        let limits = &self.limits;
        let bytes = self.bytes;
        let open = &mut self.open;
        Ok(RequestLookup::Lead(VacantReply { slot, session, limits, bytes, spare, open }))
    }

    #[inline(always)]
    fn find_or_admit(&mut self, request: &SessionRequest<'_>) -> Result<ClientSlot, Error> {
        let SessionRequest { client, incarnation, seq, .. } = *request;
        match self.find_live(client) {
            Some(slot) => self.accept_incarnation(slot, incarnation).map(|()| slot),
            None if creates_session(incarnation, seq) => {
                let (slot, _) = self.admit(client, None)?;
                self.accept_incarnation(slot, incarnation).map(|()| slot)
            }
            None => Err(ErrorKind::Expired.into()),
        }
    }

    /// Records the response for the request that is in progress. This ends the request even if the
    /// response is too large to cache.
    ///
    /// Send the result of this call to the client, so that the client gets the same result as it
    /// would on a retry. If the cached responses now exceed `max_bytes`, the least recently used
    /// sessions are evicted.
    ///
    /// # Errors
    /// - [`TooLarge`](ErrorKind::TooLarge): the response exceeds `max_response_len` or the
    ///   session's remaining capacity. The table still records that the request was executed.
    /// - [`Invalid`](ErrorKind::Invalid): this request is not in progress. The table is unchanged.
    #[inline]
    pub fn record(
        &mut self,
        request: &SessionRequest<'_>,
        status: i32,
        data: &[u8],
    ) -> Result<Response, Error> {
        let OpenRequest { slot, seq, digest, spare, .. } = self.take_open_request(request)?;
        let limits = &self.limits;
        let session = self.lru.get_mut(slot);
        let bytes = self.bytes;
        let open = &mut self.open;
        let vacant = VacantReply { slot, session, limits, bytes, spare, open };
        let response = vacant.record(seq, digest.as_ref(), status, data)?;
        self.evict_to_fit(&response);
        Ok(response)
    }

    /// Ends the request in progress without a response, because its execution failed or its outcome
    /// is unknown. The request is never executed again; a retry gets
    /// [`TooLarge`](ErrorKind::TooLarge).
    ///
    /// # Errors
    /// [`Invalid`](ErrorKind::Invalid): this request is not in progress. The table is unchanged.
    pub fn abandon(&mut self, request: &SessionRequest<'_>) -> Result<(), Error> {
        let open = self.take_open_request(request)?;
        self.put_tombstone(&open);
        Ok(())
    }

    fn put_tombstone(&mut self, open: &OpenRequest) {
        let tombstone = SessionReply::tombstone(0, open.digest.as_ref());
        self.lru.get_mut(open.slot).put(open.seq, tombstone);
    }

    /// Marks the request in progress as failed. The caller may still record or abandon it;
    /// otherwise [`abandon_failed`](Self::abandon_failed) abandons it.
    pub(crate) fn fail(&mut self, request: &SessionRequest<'_>) -> Result<(), Error> {
        let mut open = self.take_open_request(request)?;
        open.failed = true;
        self.open = Some(open);
        Ok(())
    }

    /// Abandons a request marked by [`fail`](Self::fail), so that it does not block the next
    /// change.
    pub(crate) fn abandon_failed(&mut self) {
        if let Some(open) = self.open.take_if(|open| open.failed) {
            self.put_tombstone(&open);
        }
    }

    #[inline(always)]
    fn take_open_request(&mut self, request: &SessionRequest<'_>) -> Result<OpenRequest, Error> {
        let open = self.open.take_if(|open| {
            open.seq == request.seq
                && open.incarnation == request.incarnation
                && self.lru.get(open.slot).belongs_to(request.client)
        });
        open.ok_or_else(request_not_begun)
    }

    /// Executes a request unless it was already executed. This combines [`begin`](Self::begin),
    /// `execute` and [`record`](Self::record). `execute` returns an application-defined status and
    /// the response data.
    ///
    /// If `execute` panics, the state machine may be partially updated. Replace this replica, or
    /// repair its state and call [`abandon`](Self::abandon).
    ///
    /// # Errors
    /// Any error from `begin` or `record`.
    pub fn apply<D: AsRef<[u8]>>(
        &mut self,
        request: &SessionRequest<'_>,
        now_ms: u64,
        execute: impl FnOnce() -> (i32, D),
    ) -> Result<Applied, Error> {
        match self.look_up_request(request, now_ms)? {
            RequestLookup::Replayed(response) => Ok(Applied { response, replayed: true }),
            RequestLookup::Lead(mut vacant) => {
                let guard = vacant.open_on_panic(request);
                let (status, data) = execute();
                let data = data.as_ref();
                std::mem::forget(guard);
                let response = vacant.record(request.seq, request.digest.as_ref(), status, data)?;
                self.evict_to_fit(&response);
                Ok(Applied { response, replayed: false })
            }
        }
    }

    /// Accounts for a newly cached response and evicts sessions until the table fits in
    /// `max_bytes`. The session that recorded the response survives, because it is the most
    /// recently used and cannot exceed `max_bytes` by itself.
    #[inline]
    fn evict_to_fit(&mut self, response: &Response) {
        self.bytes += response.data().len() as u64;
        while self.bytes > self.limits.max_bytes {
            let Some(oldest) = self.lru.oldest() else { break };
            self.remove(oldest);
        }
    }
}
