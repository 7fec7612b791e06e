//! Applies random calls to the reference model and to four tables, which must all return the same
//! results and produce identical snapshots. One table is left alone, one is periodically restored
//! from a snapshot, one is reloaded from rows, and one is repeatedly frozen.
//!
//! The log includes delayed duplicates and timestamps from leaders with skewed clocks. Regardless,
//! each sequence number of a session must be executed once, and no caller may get another request's
//! response.
//!
//! `ONCEFLIGHT_SEQUENCES` sets the number of call sequences, and `ONCEFLIGHT_SEED` the first seed.

use std::collections::BTreeMap;
use std::env;

use onceflight::SessionTable;
use onceflight::session::Snapshot;

use crate::calls::{Call, Outcome};
use crate::model::{Model, ModelResponse, OwnedRequest, SessionLimits};
use crate::rows::Rows;
use crate::support::{Calls, Random, seed};

const CALLS: usize = 120;

#[test]
fn tables_match_reference_model() {
    let sequences =
        env::var("ONCEFLIGHT_SEQUENCES").map_or(600, |it| it.parse().expect("a number"));
    let mut counts = BTreeMap::new();
    let first = seed();
    for number in 0..sequences {
        let seed = first.wrapping_add(number);
        let failed = Tables::new(&mut Random(seed)).run(&mut Random(seed), &mut counts);
        assert!(
            failed.is_ok(),
            "ONCEFLIGHT_SEED={seed} ONCEFLIGHT_SEQUENCES=1: {}",
            failed.unwrap_err()
        );
    }
    println!("{counts:#?}");
    if sequences < 100 {
        return; // A failed seed is being reproduced.
    }
    // Check that the generator reaches every interesting outcome often enough.
    let kinds = [
        "Expired",
        "Fenced",
        "SeqStale",
        "WindowFull",
        "Conflict",
        "Malformed",
        "TooLarge",
        "Invalid",
    ];
    for label in kinds.into_iter().chain([
        "Overloaded",
        "leads",
        "replays",
        "expired",
        "limits",
        "snapshots",
        "loads",
        "late copies",
    ]) {
        let times = counts.get(label).copied().unwrap_or(0);
        assert!(times >= 50, "{label}: only {times} times");
    }
}

struct Tables {
    model: Model,
    alone: SessionTable,
    restored: SessionTable,
    loaded: SessionTable,
    rows: Rows,
    shared: SessionTable,
    /// A snapshot of `shared` and its expected bytes.
    frozen: Option<(Snapshot, Vec<u8>)>,
    executed: Executed,
}

/// The response to each executed request, or `None` if it is in progress or was not cached.
type Executed = BTreeMap<(Vec<u8>, u64, u64), ModelResponse>;

impl Tables {
    fn new(random: &mut Random) -> Self {
        let limits = random_limits(random);
        let table = || limits.table();
        let (model, rows) = (Model::new(limits), Rows::default());
        let (alone, restored, loaded, shared) = (table(), table(), table(), table());
        Self {
            model,
            alone,
            restored,
            loaded,
            rows,
            shared,
            frozen: None,
            executed: Executed::new(),
        }
    }

    fn run(
        &mut self,
        random: &mut Random,
        counts: &mut BTreeMap<String, usize>,
    ) -> Result<(), String> {
        let mut client = Client::new(random);
        for at in 0..CALLS {
            let call = match client.late_copy(random, &self.model) {
                Some(copy) => {
                    *counts.entry("late copies".into()).or_default() += 1;
                    copy
                }
                None => client.call(random, &self.model),
            };
            let context = |label: &str| format!("call {at}, {call:?}: {label}");
            let outcome = call.apply_to_model(&mut self.model);
            let tables = [&mut self.alone, &mut self.restored, &mut self.loaded, &mut self.shared];
            for (table, name) in tables.into_iter().zip(["alone", "restored", "loaded", "shared"]) {
                let real = call.apply_to_table(table);
                if real != outcome {
                    return Err(context(&format!("{name}: {real:?}, the model {outcome:?}")));
                }
                let same = table.sessions().eq(self.model.sessions())
                    && table.now_ms() == self.model.now()
                    && table.response_bytes() == self.model.bytes() as u64;
                if !same {
                    return Err(context(&format!("{name} isn't as the model")));
                }
            }
            self.check_once(&call, &outcome).map_err(|label| context(&label))?;
            *counts.entry(outcome.name()).or_default() += 1;
            if !self.model.is_open() && random.one_in(8) {
                self.renew(random, counts).map_err(|label| context(&label))?;
            }
        }
        Ok(())
    }

    /// Checks that no request is executed twice or gets another request's response.
    fn check_once(&mut self, call: &Call, outcome: &Outcome) -> Result<(), String> {
        let (Call::Begin(request, _) | Call::Record(request, ..) | Call::PeekRequest(request)) =
            call
        else {
            return Ok(());
        };
        // Recording a response may have evicted the session.
        let Some(session) = self.model.session_of(&request.client) else { return Ok(()) };
        let number = (request.client.clone(), session, request.seq);
        match outcome {
            Outcome::Begun(None) => match self.executed.insert(number, None) {
                None => Ok(()),
                Some(_) => Err("it is executed twice".into()),
            },
            Outcome::Recorded(response) => {
                self.executed.insert(number, response.clone());
                Ok(())
            }
            Outcome::Begun(response) | Outcome::Known(response @ Some(_)) => {
                let same = self.executed.get(&number) == Some(response);
                same.then_some(()).ok_or_else(|| "that isn't what it was executed with".into())
            }
            _ => Ok(()),
        }
    }

    /// Checks that all snapshots are identical, then rebuilds some of the tables.
    fn renew(
        &mut self,
        random: &mut Random,
        counts: &mut BTreeMap<String, usize>,
    ) -> Result<(), String> {
        let bytes = self.alone.bytes();
        for (table, name) in
            [(&self.restored, "restored"), (&self.loaded, "loaded"), (&self.shared, "shared")]
        {
            if table.bytes() != bytes {
                return Err(format!("{name} has another snapshot"));
            }
        }
        if let Some((frozen, was)) = self.frozen.take()
            && frozen.to_bytes() != was
        {
            return Err("what was frozen has changed".into());
        }
        let mut count = |label: &str| *counts.entry(label.to_owned()).or_default() += 1;
        if random.one_in(2) {
            count("snapshots");
            self.restored = SessionTable::restore(&bytes).map_err(|error| error.to_string())?;
        }
        if random.one_in(2) {
            self.loaded.save(&mut self.rows).map_err(|error| format!("{error:?}"))?;
            if random.one_in(2) {
                count("loads");
                self.loaded = self.rows.load().map_err(|error| error.to_string())?;
            }
        }
        if random.one_in(8) {
            // Simulate a lagging replica that installs a snapshot over the rows of its old table.
            self.loaded = SessionTable::restore(&bytes).map_err(|error| error.to_string())?;
        }
        if random.one_in(2) {
            self.frozen = Some((self.shared.freeze().expect("no entry is open"), bytes));
        }
        Ok(())
    }
}

fn random_limits(random: &mut Random) -> SessionLimits {
    let window = *random.of(&[1, 2, 3, 4, 5, 8, 17, 64]);
    let max_session_bytes = *random.of(&[0, 8, 20, 1000]);
    SessionLimits {
        max_sessions: *random.of(&[1, 2, 3, 6, 50]),
        window,
        timeout: *random.of(&[1, 10, 40, u64::MAX]),
        max_response_len: *random.of(&[0, 4, 9, 1000]),
        max_session_bytes,
        max_bytes: max_session_bytes + *random.of(&[0, 5, 1000]),
        refuse_when_full: random.one_in(4),
    }
}

/// Generates calls that are mostly valid and otherwise nearly valid.
struct Client {
    names: Vec<Vec<u8>>,
    open: Option<OwnedRequest>,
    /// A sequence number that requests occasionally jump to, to cover large values.
    first: u64,
    /// All entries so far.
    log: Vec<Call>,
    /// The skew of the leader's clock relative to the log time.
    ahead: u64,
    behind: u64,
}

impl Client {
    fn new(random: &mut Random) -> Self {
        let len = *random.of(&[1, 1, 1, 22, 23, 255, 256]);
        let names = (0..random.within(1..7)).map(|name| vec![u8::try_from(name).unwrap(); len]);
        let first = *random.of(&[1, 1, 1, 1 << 33, u64::MAX - 40]);
        Self { names: names.collect(), open: None, first, log: vec![], ahead: 0, behind: 0 }
    }

    /// Occasionally returns a duplicate of an earlier entry.
    fn late_copy(&mut self, random: &mut Random, model: &Model) -> Option<Call> {
        if model.is_open() || self.log.is_empty() || !random.one_in(8) {
            return None;
        }
        let copy = random.of(&self.log).clone();
        if let Call::Begin(request, _) = &copy {
            self.open = Some(request.clone());
        }
        Some(copy)
    }

    fn call(&mut self, random: &mut Random, model: &Model) -> Call {
        if random.one_in(40) {
            // Simulate a change of leader.
            (self.ahead, self.behind) = (random.within(0..4), *random.of(&[0, 0, 9, 1000]));
        }
        let call = self.next_call(random, model);
        if !matches!(call, Call::Record(..) | Call::Peek(_) | Call::PeekRequest(_)) {
            self.log.push(call.clone());
        }
        call
    }

    fn next_call(&mut self, random: &mut Random, model: &Model) -> Call {
        if let Some(open) = &self.open
            && model.is_open()
            && !random.one_in(20)
        {
            let open = open.clone();
            return Call::Record(open, *random.of(&[-1, 0, 1]), Self::data(random));
        }
        let client = random.of(&self.names).clone();
        match random.within(0..20) {
            0 | 1 => Call::Register(client, vec![*random.of(&[0, 1, 2])], self.now(random, model)),
            2 => Call::KeepAlive(
                client.clone(),
                Self::incarnation(random, model, &client),
                self.now(random, model),
            ),
            3 if random.one_in(4) => Call::Unregister(client),
            3 if random.one_in(2) => {
                let incarnation = Self::incarnation(random, model, &client);
                Call::UnregisterIncarnation(client, incarnation)
            }
            3 if random.one_in(4) => Call::SetLimits(random_limits(random)),
            4 if random.one_in(2) => Call::Expire(self.now(random, model)),
            5 => Call::Peek(self.request(random, model, client)),
            6 => Call::PeekRequest(self.request(random, model, client)),
            7 if random.one_in(8) => Call::Record(self.request(random, model, client), 0, vec![]),
            _ => {
                let request = self.request(random, model, client);
                self.open = Some(request.clone());
                Call::Begin(request, self.now(random, model))
            }
        }
    }

    /// Returns a timestamp that usually advances slightly, but sometimes jumps or goes backwards.
    fn now(&self, random: &mut Random, model: &Model) -> u64 {
        let now = Self::clock(random, model);
        (now + self.ahead).saturating_sub(self.behind)
    }

    fn clock(random: &mut Random, model: &Model) -> u64 {
        match random.within(0..30) {
            0 => model.now().saturating_sub(random.within(0..50)),
            1 => model.now() + random.within(0..50),
            it => model.now() + it % 2,
        }
    }

    fn incarnation(random: &mut Random, model: &Model, client: &[u8]) -> u64 {
        let current = model.sessions().find(|session| session.client == client);
        let current = current.map_or(0, |session| session.incarnation);
        match random.within(0..13) {
            // The untagged incarnation, which is the plain count.
            12 => model.session_of(client).unwrap_or(0),
            0 => current.saturating_sub(1),
            1 => current + 1,
            2 | 3 => 0,
            _ => current,
        }
    }

    fn request(&self, random: &mut Random, model: &Model, client: Vec<u8>) -> OwnedRequest {
        let incarnation = Self::incarnation(random, model, &client);
        let current = model.sessions().find(|session| session.client == client);
        let floor = current.map_or(1, |session| session.floor);
        let reach = *random.of(&[2, 4, 8, 70]);
        let mut seq =
            floor.saturating_add(random.within(0..reach)).saturating_sub(random.within(0..2));
        if floor < self.first && random.one_in(5) {
            seq = self.first;
        }
        let ack = match random.within(0..8) {
            0..4 => 0,
            4 | 5 => floor.min(seq),
            6 => seq.saturating_sub(random.within(0..5)),
            _ => seq.saturating_add(random.within(0..2)),
        };
        let digest = match random.within(0..10) {
            0 => Some([1; 16]),
            1 => Some([2; 16]),
            _ => None,
        };
        OwnedRequest { client, incarnation, seq, ack, digest }
    }

    fn data(random: &mut Random) -> Vec<u8> {
        vec![b'd'; usize::try_from(random.within(0..12)).unwrap()]
    }
}
