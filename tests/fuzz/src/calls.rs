//! Compares a session table with the tests' reference model over arbitrary calls, and checks that a
//! snapshot at any point restores the same table.

#![no_main]

#[allow(dead_code, reason = "the session tests use more kinds of call than this target")]
#[path = "../../session/calls.rs"]
mod calls;
#[path = "../../session/model.rs"]
#[allow(dead_code)]
mod model;

use calls::Call;
use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use model::{Model, OwnedRequest, SessionLimits};
use onceflight::SessionTable;

#[derive(Arbitrary, Debug)]
struct Limits {
    max_sessions: u8,
    window: u8,
    timeout: Option<u8>,
    max_response_len: u8,
    max_session_bytes: u8,
    more_bytes: u8,
    refuse_when_full: bool,
}

impl Limits {
    fn session_limits(&self) -> SessionLimits {
        SessionLimits {
            max_sessions: u32::from(self.max_sessions) % 8 + 1,
            window: u32::from(self.window) % 64 + 1,
            timeout: self.timeout.map_or(u64::MAX, |timeout| u64::from(timeout) + 1),
            max_response_len: self.max_response_len.into(),
            max_session_bytes: self.max_session_bytes.into(),
            max_bytes: usize::from(self.max_session_bytes) + usize::from(self.more_bytes),
            refuse_when_full: self.refuse_when_full,
        }
    }
}

/// Numbers are offsets from the model's state, since distant values all behave alike.
#[derive(Arbitrary, Debug)]
enum Step {
    Begin(RequestInput, i8),
    Record { status: i32, len: u8 },
    RecordAnother(RequestInput),
    Register { client: u8, nonce: u8, later: i8 },
    Peek(RequestInput),
    KeepAlive { client: u8, life: i8, later: i8 },
    Unregister { client: u8 },
    Expire { later: u8 },
    Snapshot,
}

#[derive(Arbitrary, Debug)]
struct RequestInput {
    client: u8,
    life: i8,
    ahead: i8,
    ack: i8,
    digest: Option<bool>,
}

fuzz_target!(|input: (Limits, Vec<Step>)| {
    let (limits, steps) = input;
    let session_limits = limits.session_limits();
    let (mut table, mut model, mut last) =
        (session_limits.table(), Model::new(session_limits), None);
    for step in steps {
        let Some(call) = call(&step, &model, last.as_ref()) else {
            if !model.is_open() {
                let bytes = table.freeze().unwrap().to_bytes();
                table = SessionTable::restore(&bytes).unwrap();
                assert_eq!(bytes, table.freeze().unwrap().to_bytes());
            }
            continue;
        };
        if let Call::Begin(request, _) = &call {
            last = Some(request.clone());
        }
        assert_eq!(call.apply_to_model(&mut model), call.apply_to_table(&mut table), "{call:?}");
        assert!(table.sessions().eq(model.sessions()), "{call:?}");
        assert_eq!(table.now_ms(), model.now());
        assert_eq!(table.response_bytes(), model.bytes() as u64);
    }
});

fn call(step: &Step, model: &Model, last: Option<&OwnedRequest>) -> Option<Call> {
    let now = |later: i8| model.now().saturating_add_signed(later.into());
    Some(match step {
        Step::Begin(input, later) => Call::Begin(input.request(model), now(*later)),
        Step::Record { status, len } => {
            let data = vec![b'd'; (*len).into()];
            Call::Record(last?.clone(), *status, data)
        }
        Step::RecordAnother(input) => Call::Record(input.request(model), 0, vec![]),
        Step::Register { client, nonce, later } => {
            Call::Register(vec![*client], vec![*nonce], now(*later))
        }
        Step::Peek(input) => Call::Peek(input.request(model)),
        Step::KeepAlive { client, life, later } => {
            let incarnation = incarnation(model, &[*client], *life);
            Call::KeepAlive(vec![*client], incarnation, now(*later))
        }
        Step::Unregister { client } => Call::Unregister(vec![*client]),
        Step::Expire { later } => Call::Expire(model.now() + u64::from(*later)),
        Step::Snapshot => return None,
    })
}

impl RequestInput {
    fn request(&self, model: &Model) -> OwnedRequest {
        let client = vec![self.client];
        let there = model.sessions().find(|session| session.client == client);
        let floor = there.map_or(1, |session| session.floor);
        let seq = match self.ahead {
            i8::MAX => u64::MAX - 1,
            ahead => floor.saturating_add_signed(ahead.into()),
        };
        let ack = match self.ack {
            i8::MIN => 0,
            ack => seq.saturating_add_signed(ack.into()),
        };
        let incarnation = incarnation(model, &client, self.life);
        let digest = self.digest.map(|digest| [u8::from(digest); 16]);
        OwnedRequest { client, incarnation, seq, ack, digest }
    }
}

/// `i8::MIN` selects the implicit form, which has no incarnation.
fn incarnation(model: &Model, client: &[u8], life: i8) -> u64 {
    let there = model.sessions().find(|session| session.client == client);
    let there = there.map_or(0, |session| session.incarnation);
    if life == i8::MIN { 0 } else { there.saturating_add_signed(life.into()) }
}
