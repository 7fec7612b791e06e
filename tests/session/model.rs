//! A naive reference implementation of the session table, built from ordered maps and a list in LRU
//! order. The real table must return the same results.

use std::collections::BTreeMap;
use std::hash::Hasher;

use onceflight::ErrorKind::{
    self, Conflict, Expired, Fenced, Invalid, Malformed, Overloaded, SeqStale, TooLarge, WindowFull,
};
use onceflight::SessionTable;
use onceflight::session::{Builder, SessionInfo, SessionRequest};
use siphasher::sip::SipHasher24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionLimits {
    pub max_sessions: u32,
    pub window: u32,
    pub timeout: u64,
    pub max_response_len: usize,
    pub max_session_bytes: usize,
    pub max_bytes: usize,
    pub refuse_when_full: bool,
}

impl SessionLimits {
    pub fn table(&self) -> SessionTable {
        self.limits().build().expect("valid limits")
    }

    pub fn limits(&self) -> Builder {
        let limits = SessionTable::builder()
            .max_sessions(self.max_sessions)
            .window(self.window)
            .timeout_ms(self.timeout)
            .max_response_len(self.max_response_len)
            .max_session_bytes(self.max_session_bytes)
            .max_bytes(self.max_bytes);
        if self.refuse_when_full { limits.refuse_when_full() } else { limits }
    }
}

pub struct Model {
    limits: SessionLimits,
    clock: u64,
    registrations: u64,
    /// Whether clients are issued tagged incarnations. `None` before the first request, during
    /// which they are.
    tagged: Option<bool>,
    /// The last registration whose untagged count is accepted.
    counted: u64,
    /// Least recently used first.
    sessions: Vec<Session>,
    open: Option<OwnedRequest>,
}

struct Session {
    client: Vec<u8>,
    nonce: Option<Vec<u8>>,
    /// The untagged and the tagged incarnation.
    numbers: [u64; 2],
    last_used: u64,
    floor: u64,
    replies: BTreeMap<u64, Reply>,
}

struct Reply {
    status: i32,
    /// `None` for a tombstone.
    data: Option<Vec<u8>>,
    digest: Option<[u8; 16]>,
}

/// An owned [`SessionRequest`] whose fields the model can read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedRequest {
    pub client: Vec<u8>,
    pub incarnation: u64,
    pub seq: u64,
    pub ack: u64,
    pub digest: Option<[u8; 16]>,
}

impl OwnedRequest {
    pub fn request(&self) -> SessionRequest<'_> {
        let request = SessionRequest::new(&self.client, self.incarnation, self.seq).ack(self.ack);
        self.digest.map_or(request, |digest| request.digest(digest))
    }
}

/// A status and its data, or `None` if the request has not been executed.
pub type ModelResponse = Option<(i32, Vec<u8>)>;

impl Model {
    pub fn new(limits: SessionLimits) -> Self {
        Self {
            limits,
            clock: 0,
            registrations: 0,
            tagged: None,
            counted: u64::MAX,
            sessions: vec![],
            open: None,
        }
    }

    pub fn register(&mut self, client: &[u8], nonce: &[u8], now: u64) -> Result<u64, ErrorKind> {
        if client.len() > 255 || nonce.len() > 255 {
            return Err(TooLarge);
        }
        self.closed()?;
        self.advance(now);
        if let Some(at) = self.find(client) {
            if self.sessions[at].nonce.as_deref() == Some(nonce) {
                let numbers = self.touch(at).numbers;
                return Ok(self.issued(numbers));
            }
            self.sessions.remove(at);
        }
        let numbers = self.admit(client, Some(nonce))?.numbers;
        Ok(self.issued(numbers))
    }

    pub fn begin(&mut self, request: &OwnedRequest, now: u64) -> Result<ModelResponse, ErrorKind> {
        let OwnedRequest { client, seq, ack, .. } = request;
        self.closed()?;
        if client.len() > 255 || *seq == 0 || *seq == u64::MAX || ack > seq {
            return Err(Malformed);
        }
        self.advance(now);
        let window = u64::from(self.limits.window);
        let session = match self.find(client) {
            Some(at) => {
                self.check_and_observe(at, request.incarnation)?;
                self.touch(at)
            }
            None if request.incarnation == 0 && *seq == 1 => {
                self.admit(client, None)?;
                self.tagged.get_or_insert(false);
                self.sessions.last_mut().expect("a session was just added")
            }
            None => return Err(Expired),
        };
        let follows = session.nonce.is_none() && *ack == 0;
        let ack = if follows { (seq + 1).saturating_sub(window) } else { *ack };
        session.floor = session.floor.max(ack);
        session.replies = session.replies.split_off(&session.floor);
        match session.lookup(*seq, window)? {
            Some(reply) if reply.digest != request.digest => Err(Conflict),
            Some(reply) => reply.response().map(Some),
            None => {
                self.open = Some(request.clone());
                Ok(None)
            }
        }
    }

    pub fn record(
        &mut self,
        request: &OwnedRequest,
        status: i32,
        data: &[u8],
    ) -> Result<ModelResponse, ErrorKind> {
        let name = |of: &OwnedRequest| (of.client.clone(), of.incarnation, of.seq);
        let open = self.open.take_if(|open| name(open) == name(request)).ok_or(Invalid)?;
        let at = self.find(&open.client).expect("an open entry's session");
        let capacity = self.limits.max_bytes.saturating_sub(self.bytes());
        let session = &mut self.sessions[at];
        let fits = data.len() <= self.limits.max_response_len
            && data.len() <= self.limits.max_session_bytes.saturating_sub(session.bytes())
            && (data.len() <= capacity || !self.limits.refuse_when_full);
        let cached = fits.then(|| data.to_vec());
        session.replies.insert(open.seq, Reply { status, data: cached, digest: open.digest });
        while self.bytes() > self.limits.max_bytes {
            self.sessions.remove(0);
        }
        if fits { Ok(Some((status, data.to_vec()))) } else { Err(TooLarge) }
    }

    pub fn peek(
        &self,
        client: &[u8],
        incarnation: u64,
        seq: u64,
    ) -> Result<ModelResponse, ErrorKind> {
        let Some(found) = self.find(client) else {
            // The request would create the session.
            return if (incarnation, seq) == (0, 1) { Ok(None) } else { Err(Expired) };
        };
        let session = &self.sessions[found];
        self.check_incarnation(session, incarnation)?;
        match session.lookup(seq, self.limits.window.into()) {
            Ok(Some(reply)) => reply.response().map(Some),
            Ok(None) | Err(WindowFull) => Ok(None),
            Err(kind) => Err(kind),
        }
    }

    /// Like `peek`, but also compares the digest.
    pub fn peek_request(&self, request: &OwnedRequest) -> Result<ModelResponse, ErrorKind> {
        let known = self.peek(&request.client, request.incarnation, request.seq);
        let session = self.find(&request.client).map(|at| &self.sessions[at]);
        let reply = session.and_then(|session| session.replies.get(&request.seq));
        match reply {
            Some(reply) if matches!(known, Ok(Some(_)) | Err(TooLarge)) => {
                if reply.digest == request.digest { known } else { Err(Conflict) }
            }
            _ => known,
        }
    }

    pub fn keep_alive(
        &mut self,
        client: &[u8],
        incarnation: u64,
        now: u64,
    ) -> Result<(), ErrorKind> {
        self.closed()?;
        self.advance(now);
        let at = self.find(client).ok_or(Expired)?;
        self.check_and_observe(at, incarnation)?;
        self.touch(at);
        Ok(())
    }

    pub fn unregister(&mut self, client: &[u8]) -> Result<(), ErrorKind> {
        self.closed()?;
        let at = self.find(client).ok_or(Expired)?;
        self.sessions.remove(at);
        Ok(())
    }

    pub fn unregister_incarnation(
        &mut self,
        client: &[u8],
        incarnation: u64,
    ) -> Result<(), ErrorKind> {
        self.closed()?;
        if incarnation == 0 {
            return Err(Malformed);
        }
        let at = self.find(client).ok_or(Expired)?;
        self.check_and_observe(at, incarnation)?;
        self.sessions.remove(at);
        Ok(())
    }

    pub fn set_limits(&mut self, limits: SessionLimits) -> Result<(), ErrorKind> {
        self.closed()?;
        let exceeds = |model: &Self| {
            model.sessions.len() > limits.max_sessions as usize || model.bytes() > limits.max_bytes
        };
        if limits.refuse_when_full && exceeds(self) && limits != self.limits {
            return Err(Invalid);
        }
        while exceeds(self) {
            self.sessions.remove(0);
        }
        self.limits = limits;
        self.advance(0);
        Ok(())
    }

    /// Returns the registration count of the client's session.
    pub fn session_of(&self, client: &[u8]) -> Option<u64> {
        self.find(client).map(|at| self.sessions[at].numbers[0])
    }

    pub fn expire(&mut self, now: u64) -> Result<u64, ErrorKind> {
        self.closed()?;
        let before = self.sessions.len();
        self.advance(now);
        Ok((before - self.sessions.len()) as u64)
    }

    pub fn is_open(&self) -> bool {
        self.open.is_some()
    }

    pub fn now(&self) -> u64 {
        self.clock
    }

    pub fn bytes(&self) -> usize {
        self.sessions.iter().map(Session::bytes).sum()
    }

    pub fn sessions(&self) -> impl Iterator<Item = SessionInfo<'_>> {
        self.sessions.iter().map(|session| SessionInfo {
            client: &session.client,
            incarnation: self.issued(session.numbers),
            last_used_ms: session.last_used,
            floor: session.floor,
            replies: session.replies.len(),
            bytes: session.bytes() as u64,
        })
    }

    /// Selects the incarnation that is reported to the client.
    fn issued(&self, numbers: [u64; 2]) -> u64 {
        numbers[usize::from(self.tagged != Some(false))]
    }

    fn check_incarnation(&self, session: &Session, incarnation: u64) -> Result<(), ErrorKind> {
        let [count, tagged] = session.numbers;
        if incarnation == tagged
            || incarnation == count && count <= self.counted
            || incarnation == 0 && session.nonce.is_none()
        {
            return Ok(());
        }
        // Tests make fewer than 2^24 registrations, so small numbers are always untagged.
        let earlier = if incarnation < 1 << 24 { incarnation } else { incarnation >> 24 };
        Err(if earlier < count { Fenced } else { Expired })
    }

    /// Checks the incarnation of a log entry and updates the numbering scheme from it.
    fn check_and_observe(&mut self, at: usize, incarnation: u64) -> Result<(), ErrorKind> {
        self.check_incarnation(&self.sessions[at], incarnation)?;
        if incarnation == self.sessions[at].numbers[1] && self.tagged != Some(true) {
            (self.tagged, self.counted) = (Some(true), self.registrations);
        }
        self.tagged.get_or_insert(false);
        Ok(())
    }

    fn closed(&self) -> Result<(), ErrorKind> {
        if self.open.is_some() { Err(Invalid) } else { Ok(()) }
    }

    fn advance(&mut self, now: u64) {
        self.clock = self.clock.max(now);
        let (clock, timeout) = (self.clock, self.limits.timeout);
        self.sessions.retain(|session| clock - session.last_used < timeout);
    }

    fn find(&self, client: &[u8]) -> Option<usize> {
        self.sessions.iter().position(|session| session.client == client)
    }

    fn touch(&mut self, at: usize) -> &mut Session {
        let session = self.sessions.remove(at);
        self.sessions.push(session);
        let session = self.sessions.last_mut().expect("a session was just added");
        session.last_used = self.clock;
        session
    }

    fn admit(&mut self, client: &[u8], nonce: Option<&[u8]>) -> Result<&mut Session, ErrorKind> {
        if self.sessions.len() == self.limits.max_sessions as usize {
            if self.limits.refuse_when_full {
                return Err(Overloaded);
            }
            self.sessions.remove(0);
        }
        self.registrations += 1;
        self.sessions.push(Session {
            client: client.to_vec(),
            nonce: nonce.map(<[u8]>::to_vec),
            numbers: [self.registrations, tagged(self.registrations, client, nonce)],
            last_used: self.clock,
            floor: 1,
            replies: BTreeMap::new(),
        });
        Ok(self.sessions.last_mut().expect("a session was just added"))
    }
}

impl Session {
    fn lookup(&self, seq: u64, window: u64) -> Result<Option<&Reply>, ErrorKind> {
        if seq < self.floor {
            Err(SeqStale)
        } else if let Some(reply) = self.replies.get(&seq) {
            Ok(Some(reply))
        } else if seq - self.floor >= window {
            Err(WindowFull)
        } else {
            Ok(None)
        }
    }

    fn bytes(&self) -> usize {
        self.replies.values().filter_map(|reply| reply.data.as_ref()).map(Vec::len).sum()
    }
}

impl Reply {
    fn response(&self) -> Result<(i32, Vec<u8>), ErrorKind> {
        self.data.clone().map(|data| (self.status, data)).ok_or(TooLarge)
    }
}

/// Computes a tagged incarnation. All versions must agree on this function.
fn tagged(count: u64, client: &[u8], nonce: Option<&[u8]>) -> u64 {
    let Some(nonce) = nonce else { return count << 24 };
    let mut hash = SipHasher24::new();
    for part in [&count.to_le_bytes(), client, nonce] {
        hash.write(&(part.len() as u64).to_le_bytes());
        hash.write(part);
    }
    (count << 24) + (hash.finish() >> 40)
}
