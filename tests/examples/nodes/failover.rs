//! Losing the leader in the middle of a request: the request takes effect once, and every retry
//! gets the same response.

use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::client::{Client, Lost, Nodes};
use super::cluster::{Cluster, LIMIT, NODES, eventually};
use super::op::Op;
use super::protocol::{Answer, Ask, Refusal};

#[test]
fn leader_dies_after_replicating_request() {
    let mut cluster = Cluster::stable(&[]);
    let (mut client, leader, others) = set_up(&cluster);
    // The leader can send but not receive, so it never learns that the entry is replicated.
    cluster.router.cut(others.map(|other| (other, leader)));
    let request = client.next_request("x", Op::Add(1));
    let pending = thread::spawn(move || (client.update("x", Op::Add(1)), client));
    // If another node has just been elected, the client finishes there, which is also valid.
    eventually("all nodes have logged it", || {
        let [one, ..] = NODES.map(|node| cluster.status(node).map(|it| it.logged));
        let same = NODES.iter().all(|&node| cluster.status(node).map(|it| it.logged) == one);
        let uncommitted = cluster.status(leader).is_some_and(|it| it.applied < it.logged);
        (same && uncommitted || pending.is_finished()).then_some(())
    });
    cluster.kill(leader);
    cluster.router.cut([]);
    let (answer, mut client) = pending.join().unwrap();
    assert_eq!(answer.unwrap(), done("2"), "the client asked the next leader");
    assert_replayed(&cluster, &request);
    cluster.run(leader);
    assert_eq!(client.read("x").unwrap(), done("2"));
    cluster.settled();
}

#[test]
fn leader_dies_before_replicating_request() {
    let mut cluster = Cluster::stable(&[]);
    let (mut client, leader, others) = set_up(&cluster);
    let request = client.next_request("x", Op::Add(1));
    cut_off(&cluster, leader, others);
    let pending = thread::spawn(move || (client.update("x", Op::Add(1)), client));
    wait_until_logged(&cluster, leader, &pending);
    cluster.kill(leader);
    let (answer, mut client) = pending.join().unwrap();
    assert_eq!(answer.unwrap(), done("2"), "the next leader executed it");
    assert_replayed(&cluster, &request);
    // The old leader returns with its own copy of the entry, which is discarded.
    cluster.router.cut([]);
    cluster.run(leader);
    cluster.settled();
    assert_eq!(client.read("x").unwrap(), done("2"));
}

#[test]
fn deposed_leader_reports_unknown_outcome() {
    let cluster = Cluster::stable(&[]);
    let (mut client, leader, others) = set_up(&cluster);
    let request = client.next_request("x", Op::Add(1));
    cut_off(&cluster, leader, others);
    let waiting = {
        let mut nodes = only(&cluster, leader);
        let request = request.clone();
        thread::spawn(move || nodes.ask_once(&request, LIMIT))
    };
    wait_until_logged(&cluster, leader, &waiting);
    let next = cluster.leader_of(&others);
    assert_eq!(only(&cluster, next).ask_once(&request, LIMIT).unwrap(), done("2"));
    cluster.router.cut([]);
    let response = waiting.join().unwrap().unwrap();
    assert!(matches!(response, Answer::Retry { .. } | Answer::NotLeader { .. }), "{response:?}");
    // Once it has caught up, the old leader can replay the response as a follower.
    cluster.settled();
    assert_eq!(only(&cluster, leader).ask_once(&request, LIMIT).unwrap(), done("2"));
    assert_eq!(client.read("x").unwrap(), done("2"));
}

#[test]
fn concurrent_duplicates_are_logged_once() {
    let cluster = Cluster::stable(&[]);
    let mut client = cluster.client("ann");
    for sum in 1.. {
        let leader = cluster.leader_of(&NODES);
        let before = cluster.settled();
        let request = client.next_request("x", Op::Add(1));
        let pending = send_duplicates(&cluster, leader, before[0].logged, &request);
        assert_eq!(client.update("x", Op::Add(1)).unwrap(), done(&sum.to_string()));
        let after = cluster.settled();
        // An election adds a log entry and fails the waiting callers, so retry if one happened.
        if before[0].term == after[0].term {
            assert_eq!(pending, vec![done(&sum.to_string()); 16]);
            assert_eq!(after[0].logged, before[0].logged + 1, "one entry for all of them");
            return;
        }
    }
}

/// Sends concurrent duplicates while the leader cannot commit, so that they usually overlap.
fn send_duplicates(cluster: &Cluster, leader: u64, logged: u64, request: &Ask) -> Vec<Answer> {
    cluster.router.cut(NODES.map(|other| (other, leader)));
    let pending: Vec<_> = (0..16)
        .map(|_| {
            let (mut nodes, request) = (only(cluster, leader), request.clone());
            thread::spawn(move || nodes.ask_once(&request, LIMIT).unwrap())
        })
        .collect();
    eventually("it is logged", || {
        let more = cluster.status(leader).is_some_and(|it| it.logged > logged);
        (more || pending.iter().all(JoinHandle::is_finished)).then_some(())
    });
    cluster.router.cut([]);
    pending.into_iter().map(|answer| answer.join().unwrap()).collect()
}

#[test]
fn request_logged_twice_is_executed_once() {
    let cluster = Cluster::stable(&["--patience", "0.1"]);
    let (mut client, leader, others) = set_up(&cluster);
    let before = cluster.settled()[0].logged;
    let request = client.next_request("x", Op::Add(1));
    cluster.router.cut(others.map(|other| (other, leader)));
    // Each attempt times out on the node, so the next one causes another proposal.
    eventually("it is logged twice", || {
        let _ = only(&cluster, leader).ask_once(&request, LIMIT);
        NODES
            .iter()
            .any(|&node| cluster.status(node).is_some_and(|it| it.logged > before + 1))
            .then_some(())
    });
    cluster.router.cut([]);
    assert_eq!(client.update("x", Op::Add(1)).unwrap(), done("2"));
    cluster.settled();
    assert_eq!(client.read("x").unwrap(), done("2"));
}

#[test]
fn lagging_node_gets_sessions_from_snapshot() {
    let mut cluster = Cluster::stable(&["--snapshot-after", "20"]);
    let (mut client, leader, [lagging, other]) = set_up(&cluster);
    cluster.kill(lagging);
    for sum in 2..=99 {
        assert_eq!(client.update("x", Op::Add(1)).unwrap(), done(&sum.to_string()));
    }
    let request = client.next_request("x", Op::Add(1));
    assert_eq!(client.update("x", Op::Add(1)).unwrap(), done("100"));
    cluster.run(lagging);
    cluster.settled();
    assert!(cluster.status(lagging).unwrap().installed > 0);
    assert_eq!(only(&cluster, lagging).ask_once(&request, LIMIT).unwrap(), done("100"));
    // The two remaining nodes continue without the leader, whichever of them is elected.
    cluster.kill(leader);
    cluster.leader_of(&[lagging, other]);
    assert_replayed(&cluster, &request);
    assert_eq!(client.update("x", Op::Add(1)).unwrap(), done("101"));
}

#[test]
fn sessions_survive_killing_all_nodes() {
    let mut cluster = Cluster::stable(&["--snapshot-after", "10"]);
    let (mut client, ..) = set_up(&cluster);
    for sum in 2..=25 {
        assert_eq!(client.update("x", Op::Add(1)).unwrap(), done(&sum.to_string()));
    }
    let request = client.next_request("x", Op::Add(1));
    assert_eq!(client.update("x", Op::Add(1)).unwrap(), done("26"));
    for node in NODES {
        cluster.kill(node);
    }
    for node in NODES {
        cluster.run(node);
    }
    assert_replayed(&cluster, &request);
    assert_eq!(client.read("x").unwrap(), done("26"));
    assert_eq!(client.update("x", Op::Add(1)).unwrap(), done("27"));
}

#[test]
fn client_keeps_writing_after_a_timeout() {
    /// This many writes exceed a session's window.
    const WRITES: usize = 20;
    let mut cluster = Cluster::stable(&[]);
    let mut client = Client::new(cluster.nodes(), "ann", Duration::from_secs(1));
    eventually("the client has registered", || client.register("first").ok());
    for node in NODES {
        cluster.kill(node);
    }
    let lost = client.next_request("lost", Op::Add(1));
    assert!(matches!(client.update("lost", Op::Add(1)), Err(Lost::TimedOut)));
    for node in NODES {
        cluster.run(node);
    }
    for number in 0..WRITES {
        // An election or a slow machine can cause further timeouts, but no rejection.
        eventually("the write has succeeded", || {
            match client.update("x", Op::Write(number.to_string())) {
                Err(Lost::TimedOut) => None,
                answer => Some(answer.expect("a healthy cluster should accept the write")),
            }
        });
    }
    let delayed_copy = cluster.nodes().ask(&lost, LIMIT);
    assert!(matches!(delayed_copy, Err(Lost::Refused { .. })), "{delayed_copy:?}");
}

#[test]
fn rejections_have_distinct_kinds() {
    let cluster = Cluster::stable(&["--window", "2"]);
    let mut client = cluster.client("ann");
    let first = client.next_request("x", Op::Add(1));
    for sum in 1..=3 {
        assert_eq!(client.update("x", Op::Add(1)).unwrap(), done(&sum.to_string()));
    }
    let ask = |request: &Ask| {
        // A lagging node would still replay a request that the others reject.
        cluster.settled();
        match cluster.nodes().ask(request, LIMIT) {
            Err(Lost::Refused { kind, .. }) => kind,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(ask(&first), Refusal::SeqStale);
    let last = client.next_request("x", Op::Add(1));
    assert_eq!(client.update("x", Op::Add(1)).unwrap(), done("4"));
    assert_eq!(ask(&with(&last, |op, _| *op = Op::Add(2))), Refusal::Conflict);
    assert_eq!(ask(&with(&last, |_, seq| *seq += 2)), Refusal::WindowFull);
    assert_eq!(ask(&with(&last, |_, seq| *seq = 0)), Refusal::Malformed);
    client.register("second").unwrap();
    assert_eq!(ask(&last), Refusal::Fenced);
    let bye = Ask::Unregister { client: "ann".into() };
    assert_eq!(cluster.nodes().ask(&bye, LIMIT).unwrap(), Answer::Done { value: None });
    assert_eq!(ask(&client.next_request("x", Op::Add(1))), Refusal::Expired);
    assert_eq!(client.read("x").unwrap(), done("4"));
}

/// Adds one to `x`, and returns the client, the leader and the two followers.
fn set_up(cluster: &Cluster) -> (Client, u64, [u64; 2]) {
    let mut client = cluster.client("ann");
    assert_eq!(client.update("x", Op::Add(1)).unwrap(), done("1"));
    let leader = cluster.leader_of(&NODES);
    let others: Vec<u64> = NODES.into_iter().filter(|node| *node != leader).collect();
    (client, leader, others.try_into().unwrap())
}

fn cut_off(cluster: &Cluster, node: u64, others: [u64; 2]) {
    cluster.router.cut(others.into_iter().flat_map(|other| [(node, other), (other, node)]));
}

/// Waits until the leader has logged a request that it cannot commit, or the request has finished
/// elsewhere.
fn wait_until_logged<T>(cluster: &Cluster, leader: u64, pending: &JoinHandle<T>) {
    eventually("the leader has logged it", || {
        let uncommitted = cluster.status(leader).is_some_and(|it| it.applied < it.logged);
        (uncommitted || pending.is_finished()).then_some(())
    });
}

/// Asserts that each running node replays the same response or redirects to the leader.
fn assert_replayed(cluster: &Cluster, request: &Ask) {
    let first = cluster.nodes().ask(request, LIMIT).unwrap();
    for node in NODES.into_iter().filter(|node| cluster.runs(*node)) {
        let answer = only(cluster, node).ask_once(request, LIMIT).unwrap();
        assert!(answer == first || matches!(answer, Answer::NotLeader { .. }), "{answer:?}");
    }
}

fn only(cluster: &Cluster, node: u64) -> Nodes {
    Nodes::new(cluster.client_proxy.endpoints().into_iter().filter(|(it, _)| *it == node).collect())
}

fn with(request: &Ask, change: impl FnOnce(&mut Op, &mut u64)) -> Ask {
    let mut request = request.clone();
    if let Ask::Update { op, seq, .. } = &mut request {
        change(op, seq);
    }
    request
}

fn done(value: &str) -> Answer {
    Answer::Done { value: Some(value.into()) }
}
