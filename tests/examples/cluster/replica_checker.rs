//! A wrapper around the state machine that checks that all replicas return the same result for each
//! command and have the same state after it.

use super::kv::{Command, Reply, Sessions, Store, Update};
use super::node::Machine;
use super::plan::Plan;
use onceflight::session::{Node, SessionTable};
use onceflight::{Error, ErrorKind, Response};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// A node's local clock, in milliseconds.
pub type Clock = Rc<Cell<u64>>;

/// The sessions under test: the real table or a faulty one.
pub trait Table: Sessions {
    /// Returns the request's result if this node can determine it without the log.
    fn peek(&self, _update: &Update) -> Option<Result<Response, Error>> {
        None
    }
}

/// Creates a session table with the limits that all replicas of the run share.
pub fn sessions(plan: &Plan) -> Arc<Node> {
    let table = SessionTable::builder()
        .window(plan.window)
        .max_sessions(plan.max_sessions)
        .timeout_ms(plan.session_timeout_ms);
    Arc::new(Node::new(table.build().expect("valid limits")))
}

impl Table for Arc<Node> {
    fn peek(&self, update: &Update) -> Option<Result<Response, Error>> {
        let not_proposed = || Err(None);
        match self.submit(&update.request(), Duration::ZERO, not_proposed) {
            Ok(known) => Some(Ok(known)),
            Err(error) => error.map(Err),
        }
    }
}

/// The results and states seen so far on any replica, by number of applied commands.
#[derive(Default)]
pub struct Ledger {
    replies: Vec<String>,
    states: BTreeMap<u64, Vec<u8>>,
    /// The first difference between two replicas.
    pub difference: Option<String>,
    pub executed: u64,
    /// Number of duplicate requests in the log that were replayed.
    pub logged_again: u64,
    /// The latest nonce and incarnation of each client.
    registered: BTreeMap<String, (String, u64)>,
    /// Number of duplicate registrations in the log that found their session.
    pub registered_again: u64,
    pub expired: u64,
    pub fenced: u64,
    pub stale: u64,
    pub window_full: u64,
}

/// States are compared at this interval of commands, and at the end.
const COMPARE_INTERVAL: u64 = 16;

impl Ledger {
    fn check_reply(&mut self, count: u64, command: &Command, reply: &Result<Reply, Error>) {
        let entry = format!("{command:?} → {reply:?}");
        let at = usize::try_from(count - 1).expect("few commands");
        if let Some(before) = self.replies.get(at) {
            if *before != entry {
                self.differs(format!("command {count}:\n  {before}\n  {entry}"));
            }
            return;
        }
        assert_eq!(self.replies.len(), at, "no replica skips a command that none has applied");
        self.replies.push(entry);
        match reply {
            Ok(Reply::Updated(applied)) if applied.replayed => self.logged_again += 1,
            Ok(Reply::Updated(_)) => self.executed += 1,
            Ok(Reply::Registered(incarnation)) => self.registered(command, *incarnation),
            Ok(Reply::Value(_) | Reply::Ok) => {}
            Err(error) => match error.kind() {
                ErrorKind::Expired => self.expired += 1,
                ErrorKind::Fenced => self.fenced += 1,
                ErrorKind::SeqStale => self.stale += 1,
                ErrorKind::WindowFull => self.window_full += 1,
                kind => {
                    self.differs(format!("a correct client must not get {kind:?}: {command:?}"));
                }
            },
        }
    }

    fn registered(&mut self, command: &Command, incarnation: u64) {
        let Command::Register { client, nonce } = command else {
            return self.differs(format!("not a registration: {command:?}"));
        };
        let now = (nonce.clone(), incarnation);
        let before = self.registered.insert(client.clone(), now.clone());
        self.registered_again += u64::from(before == Some(now));
    }

    fn check_state(&mut self, count: u64, state: &[u8]) {
        let before = self.states.entry(count).or_insert_with(|| state.to_vec());
        if *before != state {
            self.differs(format!("states after {count} commands"));
        }
    }

    fn differs(&mut self, description: String) {
        self.difference.get_or_insert(description);
    }
}

/// A store that records its results and states in the ledger.
pub struct Watched<T> {
    store: Store<T>,
    /// Number of applied commands, including those in the snapshot that it started from.
    count: u64,
    ledger: Rc<RefCell<Ledger>>,
}

impl<T: Table> Watched<T> {
    pub fn new(sessions: T, ledger: &Rc<RefCell<Ledger>>) -> Self {
        Self { store: Store::new(sessions), count: 0, ledger: Rc::clone(ledger) }
    }

    pub fn peek(&self, update: &Update) -> Option<Result<Response, Error>> {
        self.store.sessions().peek(update)
    }

    /// Compares the state with that of other replicas after the same number of commands.
    pub fn compare(&self) {
        let state = self.store.save();
        self.ledger.borrow_mut().check_state(self.count, &state);
    }
}

impl<T: Table> Machine for Watched<T> {
    type Command = Command;
    type Reply = Result<Reply, Error>;

    fn apply(&mut self, now_ms: u64, command: &Command) -> Self::Reply {
        let reply = self.store.apply(now_ms, command);
        self.count += 1;
        self.ledger.borrow_mut().check_reply(self.count, command, &reply);
        if self.count.is_multiple_of(COMPARE_INTERVAL) {
            self.compare();
        }
        reply
    }

    fn save(&self) -> Vec<u8> {
        let mut data = self.count.to_le_bytes().to_vec();
        data.extend(self.store.save());
        data
    }

    fn load(&mut self, data: &[u8]) -> Result<(), Error> {
        let (count, data) = data.split_first_chunk().expect("a count");
        self.count = u64::from_le_bytes(*count);
        self.store.load(data)?;
        self.compare();
        Ok(())
    }
}
