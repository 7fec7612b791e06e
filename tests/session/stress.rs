//! Stress test with concurrent callers, leaders that step down, and a log that duplicates, drops
//! and delays entries. Each request must be executed once, and all its callers get the same reply.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use onceflight::session::{Node, SessionRequest};
use onceflight::{Error, ErrorKind};

use crate::support::{Random, seed, with};

const CLIENTS: usize = 3;
/// Concurrent callers per client, which all send the same requests.
const CALLERS: usize = 3;
const REQUESTS: u64 = 150;

#[derive(Clone, Copy)]
struct Entry {
    client: usize,
    incarnation: u64,
    seq: u64,
}

fn name(client: usize) -> [u8; 1] {
    [u8::try_from(client).unwrap()]
}

#[test]
fn each_request_executes_once_under_stress() {
    let seed = seed();
    let node = Node::new(with(|builder| builder.window(64)));
    let (log, entries) = mpsc::channel::<Entry>();
    let incarnations: Vec<u64> = (0..CLIENTS)
        .map(|client| node.apply_registration(&name(client), b"n", 0).unwrap())
        .collect();
    let (leads, rejected) = (AtomicBool::new(true), AtomicU64::new(0));
    let executed = thread::scope(|scope| {
        let (node, leads, rejected) = (&node, &leads, &rejected);
        let applier = scope.spawn(move || apply_all(node, &entries, leads, Random(seed)));
        let callers: Vec<_> = (0..CLIENTS * CALLERS)
            .map(|number| {
                let log = log.clone();
                let (client, mut random) = (number % CLIENTS, Random(seed ^ number as u64));
                let incarnation = incarnations[client];
                scope.spawn(move || {
                    let mut replies = Vec::new();
                    for seq in 1..=REQUESTS {
                        let name = name(client);
                        // The ack lags so that the client's other callers can still retry.
                        let request = SessionRequest::new(&name, incarnation, seq)
                            .ack(seq.saturating_sub(60).max(1));
                        let reply = loop {
                            let timeout = Duration::from_millis(random.within(0..4) * 5);
                            let reply = node.submit(&request, timeout, || {
                                if !leads.load(Relaxed) {
                                    return Err(Error::from(ErrorKind::Closed));
                                }
                                log.send(Entry { client, incarnation, seq }).expect("the log");
                                Ok(())
                            });
                            match reply.map_err(|error| error.kind()) {
                                Ok(response) => break Some(response.data().to_vec()),
                                // The other callers are far ahead and have acknowledged this
                                // request.
                                Err(ErrorKind::SeqStale) => break None,
                                Err(
                                    ErrorKind::Timeout | ErrorKind::Unknown | ErrorKind::Closed,
                                ) => {
                                    rejected.fetch_add(1, Relaxed);
                                }
                                Err(ErrorKind::WindowFull) => thread::yield_now(),
                                Err(other) => panic!("{other:?}"),
                            }
                        };
                        replies.extend(reply.map(|reply| ((client, seq), reply)));
                    }
                    replies
                })
            })
            .collect();
        drop(log);
        let mut replies = BTreeMap::new();
        for (request, reply) in callers.into_iter().flat_map(|caller| caller.join().unwrap()) {
            let first = replies.entry(request).or_insert_with(|| reply.clone());
            assert_eq!(*first, reply, "client and number {request:?}");
        }
        applier.join().unwrap()
    });
    let requests = (0..CLIENTS).flat_map(|client| (1..=REQUESTS).map(move |seq| (client, seq)));
    let once: BTreeMap<_, _> = requests.map(|request| (request, 1)).collect();
    assert_eq!(once, executed);
    assert!(rejected.into_inner() > 0, "no call failed, so retries were not tested");
}

/// Applies the log and returns the number of executions of each request.
fn apply_all(
    node: &Node,
    entries: &Receiver<Entry>,
    leads: &AtomicBool,
    mut random: Random,
) -> BTreeMap<(usize, u64), u32> {
    let (mut executed, mut pending) = (BTreeMap::new(), Vec::new());
    loop {
        match entries.recv_timeout(Duration::from_millis(1)) {
            Ok(entry) => pending.push(entry),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return executed,
        }
        if random.one_in(50) {
            leads.store(false, Relaxed);
            node.step_down();
            // Uncommitted entries may or may not survive the change of leader.
            pending.retain(|_| random.one_in(2));
            leads.store(true, Relaxed);
        }
        while !pending.is_empty() && !random.one_in(3) {
            let index = usize::try_from(random.within(0..pending.len() as u64)).unwrap();
            let entry = pending[index];
            if !random.one_in(4) {
                pending.swap_remove(index);
            }
            let Entry { client, incarnation, seq } = entry;
            let name = name(client);
            let ack = seq.saturating_sub(60).max(1);
            let request = SessionRequest::new(&name, incarnation, seq).ack(ack);
            let _ = node.apply(&request, 0, || {
                let times = executed.entry((client, seq)).or_insert(0);
                *times += 1;
                (0, format!("{client} {seq} {times}"))
            });
        }
    }
}
