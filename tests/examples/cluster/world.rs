//! A cluster with its network and clients in virtual time. It uses one thread, one event queue and
//! one random number generator, so a seed reproduces a run exactly.

use super::client::{Answer, Client, Request, Tag};
use super::history::History;
use super::kv::{Command, Reply};
use super::node::{Options, Outcome, Output, Replica};
use super::packet::{Body, Packet};
use super::plan::Plan;
use super::replica_checker::{Clock, Ledger, Table, Watched};
use super::sim_disk::SimDisk;
use onceflight::session::Applied;
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::rc::Rc;
use std::{fmt, io};
use test_support::random::Random;

type Node<T> = Replica<Watched<T>, SimDisk>;

/// Counts of the events in a run.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Counts(pub BTreeMap<&'static str, u64>);

impl Counts {
    pub fn add(&mut self, other: &Self) {
        for (what, count) in &other.0 {
            *self.0.entry(what).or_default() += count;
        }
    }

    fn note(&mut self, what: &'static str) {
        *self.0.entry(what).or_default() += 1;
    }
}

/// A violated correctness property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// Two replicas differ.
    Diverged(String),
    /// The history is not linearizable.
    NotLinearizable(String),
    /// A client got a response that the protocol does not allow.
    Misled(String),
    /// The cluster did not converge after the faults ended.
    Stuck,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Diverged(what) => write!(f, "two replicas differ: {what}"),
            Self::NotLinearizable(what) => write!(f, "not linearizable: {what}"),
            Self::Misled(what) => write!(f, "a client was misled: {what}"),
            Self::Stuck => f.write_str("no convergence after the faults ended"),
        }
    }
}

/// Creates the sessions of a starting node.
type SessionsFactory<T> = dyn Fn(&Plan, &Clock) -> T;

/// Runs the simulation for one seed.
pub fn run<T: Table>(
    seed: u64,
    sessions: impl Fn(&Plan, &Clock) -> T + 'static,
) -> (Counts, Result<(), Violation>) {
    let mut random = Random(seed);
    let plan = Plan::new(&mut random);
    let mut world = World::new(plan, random, Box::new(sessions));
    let end = world.run();
    (world.counts(), end)
}

struct World<T: Table> {
    sessions: Box<SessionsFactory<T>>,
    plan: Plan,
    random: Random,
    now: u64,
    queue: BinaryHeap<Reverse<ScheduledEvent>>,
    scheduled: u64,
    hosts: BTreeMap<u64, Host<T>>,
    clients: Vec<Client>,
    /// The call behind each proposal. Tickets of crashed nodes remain and never get a response.
    tickets: BTreeMap<u64, Tag>,
    next_ticket: u64,
    ledger: Rc<RefCell<Ledger>>,
    history: History,
    misled: Option<String>,
    /// The network partition: nodes communicate only within their group.
    groups: BTreeMap<u64, u8>,
    /// A node that can send but not receive.
    deaf: Option<u64>,
    faults_ended: bool,
    counts: Counts,
}

/// The machine that a node runs on, which survives its crashes.
struct Host<T: Table> {
    node: Option<Node<T>>,
    disk: SimDisk,
    clock: Clock,
    /// The offset of the local clock from virtual time.
    clock_offset: u64,
    /// The ID of the current timer. Older timers are ignored.
    timer: u64,
}

struct ScheduledEvent {
    at: u64,
    /// Breaks ties between simultaneous events in scheduling order.
    order: u64,
    event: Event,
}

enum Event {
    Packet {
        to: u64,
        packet: Packet<Command>,
    },
    Timer {
        node: u64,
        timer: u64,
    },
    Request {
        to: u64,
        request: Request,
    },
    Answer {
        to: Tag,
        answer: Answer,
    },
    Act {
        client: usize,
    },
    /// Makes every leader propose `Expire`.
    Expire,
    InjectFault,
    Restart {
        node: u64,
    },
}

/// No faults are injected after this time.
const FAULTS_END_MS: u64 = 12_000;
/// The cluster must have converged by this time.
const STUCK_AT_MS: u64 = 60_000;
const HEARTBEAT_MS: u64 = 60;

impl<T: Table> World<T> {
    fn new(plan: Plan, mut random: Random, sessions: Box<SessionsFactory<T>>) -> Self {
        let host = |clock_offset| Host {
            node: None,
            disk: SimDisk::default(),
            clock: Clock::default(),
            clock_offset,
            timer: 0,
        };
        let hosts = (1..=plan.nodes).map(|id| (id, host(random.within(0..2_000)))).collect();
        let clients = (0..plan.clients).map(|me| Client::new(me, &plan)).collect();
        let mut world = Self {
            sessions,
            groups: (1..=plan.nodes).map(|id| (id, 0)).collect(),
            plan,
            random,
            now: 0,
            queue: BinaryHeap::new(),
            scheduled: 0,
            hosts,
            clients,
            tickets: BTreeMap::new(),
            next_ticket: 0,
            ledger: Rc::default(),
            history: History::default(),
            misled: None,
            deaf: None,
            faults_ended: false,
            counts: Counts::default(),
        };
        for node in 1..=world.plan.nodes {
            world.start(node);
        }
        for client in 0..world.plan.clients {
            world.schedule(client as u64, Event::Act { client });
        }
        world.schedule(1_000, Event::InjectFault);
        world.schedule(500, Event::Expire);
        world
    }

    fn run(&mut self) -> Result<(), Violation> {
        while let Some(Reverse(due)) = self.queue.pop() {
            self.now = due.at;
            self.handle(due.event);
            if let Some(difference) = self.ledger.borrow_mut().difference.take() {
                return Err(Violation::Diverged(difference));
            }
            if self.faults_ended && self.has_converged() {
                break;
            }
            if self.now > STUCK_AT_MS {
                return Err(Violation::Stuck);
            }
        }
        self.history.check().map_err(Violation::NotLinearizable)?;
        self.misled.take().map_or(Ok(()), |what| Err(Violation::Misled(what)))
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Packet { to, packet } => self.receive(to, packet),
            Event::Timer { node, timer } => {
                if self.hosts[&node].timer == timer {
                    self.drive(node, Node::timeout);
                }
            }
            Event::Request { to, request } => self.deliver_request(to, request),
            Event::Answer { to, answer } => {
                let Self { clients, now, plan, random, history, .. } = self;
                let result =
                    clients[to.client].on_response(*now, to, answer, random, plan, history);
                if let Err(what) = result {
                    self.misled.get_or_insert(what);
                }
            }
            Event::Act { client } => {
                let Self { clients, now, plan, random, history, .. } = self;
                for (to, request) in clients[client].act(*now, plan, random, history) {
                    self.transmit(|| Event::Request { to, request: request.clone() });
                }
                let pause = self.random.within(5..60);
                self.schedule(pause, Event::Act { client });
            }
            Event::Expire => {
                for node in 1..=self.plan.nodes {
                    self.propose(node, None, Command::Expire);
                }
                self.schedule(500, Event::Expire);
            }
            Event::InjectFault if self.now < FAULTS_END_MS => self.inject_fault(),
            Event::InjectFault => self.end_faults(),
            Event::Restart { node } => {
                if self.hosts[&node].node.is_none() {
                    self.start(node);
                }
            }
        }
    }

    fn receive(&mut self, to: u64, packet: Packet<Command>) {
        if self.groups[&packet.from] != self.groups[&to] || self.deaf == Some(to) {
            return;
        }
        let installs = matches!(packet.body, Body::Install(_));
        let applied = |world: &Self| world.hosts[&to].node.as_ref().map_or(u64::MAX, Node::applied);
        let before = applied(self);
        self.drive(to, |node| node.receive(packet));
        if installs && before < applied(self) {
            self.counts.note("snapshots installed");
        }
    }

    /// Delivers a client's request. Half of the time, the node checks its own table first.
    fn deliver_request(&mut self, to: u64, request: Request) {
        let Some(node) = &self.hosts[&to].node else { return };
        if let Command::Update(update) = &request.command
            && self.random.one_in(2)
            && let Some(known) = node.machine().peek(update)
        {
            self.counts.note("answered without the log");
            let updated = |response| Reply::Updated(Applied { response, replayed: true });
            let reply = known.map(updated);
            return self.answer(request.from, &Outcome::Done(reply));
        }
        self.propose(to, Some(request.from), request.command);
    }

    fn propose(&mut self, node: u64, tag: Option<Tag>, command: Command) {
        self.next_ticket += 1;
        let ticket = self.next_ticket;
        if let Some(tag) = tag {
            self.tickets.insert(ticket, tag);
        }
        let now = self.now + self.hosts[&node].clock_offset;
        self.drive(node, |node| node.propose([(ticket, now, command)]));
    }

    fn answer(&mut self, to: Tag, answer: &Answer) {
        self.transmit(|| Event::Answer { to, answer: answer.clone() });
    }

    /// Runs `act` on a node and performs its outputs. A disk error crashes the node.
    fn drive(&mut self, id: u64, act: impl FnOnce(&mut Node<T>) -> io::Result<()>) {
        let host = self.hosts.get_mut(&id).expect("a node of the cluster");
        host.clock.set(self.now + host.clock_offset);
        let Some(node) = &mut host.node else { return };
        if act(node).is_err() {
            return self.stop(id);
        }
        for output in node.outputs() {
            match output {
                Output::Send { to, packet } => {
                    self.transmit(|| Event::Packet { to, packet: packet.clone() });
                }
                Output::Timer { leads } => self.set_timer(id, leads),
                Output::Reply { ticket, outcome } => {
                    if let Some(tag) = self.tickets.remove(&ticket) {
                        self.answer(tag, &outcome);
                    }
                }
                Output::SteppedDown => self.counts.note("leaders deposed"),
            }
        }
    }

    fn set_timer(&mut self, id: u64, leads: bool) {
        let host = self.hosts.get_mut(&id).expect("a node of the cluster");
        host.timer += 1;
        let timer = host.timer;
        let after = if leads {
            HEARTBEAT_MS
        } else {
            self.random.within(5 * HEARTBEAT_MS..10 * HEARTBEAT_MS)
        };
        self.schedule(after, Event::Timer { node: id, timer });
    }

    /// Starts a node from the contents of its disk.
    fn start(&mut self, id: u64) {
        let voters: Vec<_> = self.hosts.keys().copied().collect();
        let host = self.hosts.get_mut(&id).expect("a node of the cluster");
        let machine = Watched::new((self.sessions)(&self.plan, &host.clock), &self.ledger);
        let options = Options { compact_after: self.plan.compact_after };
        match Node::open(id, &voters, machine, host.disk.clone(), options) {
            Ok(node) => host.node = Some(node),
            // The node crashed again while truncating a torn record.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return self.stop(id),
            Err(error) => panic!("the log must be recoverable after a crash: {error}"),
        }
        self.drive(id, |_| Ok(()));
    }

    fn stop(&mut self, id: u64) {
        let host = self.hosts.get_mut(&id).expect("a node of the cluster");
        host.node = None;
        host.timer += 1;
        host.disk.cancel_crash();
        self.counts.note("crashes");
        // Restart either before or after the other nodes notice.
        let max = if self.random.one_in(2) { 30 } else { 2_000 };
        let after = self.random.within(1..max);
        self.schedule(after, Event::Restart { node: id });
    }

    fn inject_fault(&mut self) {
        let random_node = 1 + self.random.within(0..self.plan.nodes);
        let leader =
            self.hosts.iter().find(|(_, host)| host.node.as_ref().is_some_and(Node::leads));
        // Target the leader half of the time.
        let target =
            leader.map(|(&id, _)| id).filter(|_| self.random.one_in(2)).unwrap_or(random_node);
        match self.random.within(0..7) {
            0 => self.stop(target),
            1 => {
                let how = Random(self.random.next());
                self.hosts[&target].disk.crash_on_next_write(how);
            }
            2 => {
                self.groups.insert(target, 1);
                self.counts.note("isolated");
            }
            3 => {
                for group in self.groups.values_mut() {
                    *group = u8::from(self.random.one_in(2));
                }
                self.counts.note("partitioned");
            }
            4 => {
                self.deaf = Some(target);
                self.counts.note("deafened");
            }
            5 => {
                let clock_offset = self.random.within(0..3_000);
                self.hosts.get_mut(&target).expect("a node of the cluster").clock_offset =
                    clock_offset;
                self.counts.note("clocks set");
            }
            _ => self.heal(),
        }
        let pause = self.random.within(100..1_200);
        self.schedule(pause, Event::InjectFault);
    }

    fn heal(&mut self) {
        self.groups.values_mut().for_each(|group| *group = 0);
        self.deaf = None;
    }

    fn end_faults(&mut self) {
        self.faults_ended = true;
        self.heal();
        self.hosts.values().for_each(|host| host.disk.cancel_crash());
        for node in 1..=self.plan.nodes {
            self.schedule(0, Event::Restart { node });
        }
    }

    /// Returns `true` if all clients are done and all nodes have applied the same entries. In that
    /// case it also compares their states.
    fn has_converged(&mut self) -> bool {
        let mut applied = self.hosts.values().map(|host| host.node.as_ref().map(Node::applied));
        let first = applied.next().flatten();
        let equal = first.is_some() && applied.all(|applied| applied == first);
        if !equal || !self.clients.iter().all(Client::is_done) {
            return false;
        }
        for host in self.hosts.values() {
            host.node.as_ref().expect("all are up").machine().compare();
        }
        true
    }

    /// Sends a message, which may be lost, duplicated or delayed.
    fn transmit(&mut self, event: impl Fn() -> Event) {
        let Plan { lost, doubled, late, .. } = self.plan;
        if !self.faults_ended && self.random.percent(lost) {
            return self.counts.note("messages lost");
        }
        if !self.faults_ended && self.random.percent(doubled) {
            self.counts.note("messages doubled");
            let after = self.random.within(1..2_000);
            self.schedule(after, event());
        }
        let late = !self.faults_ended && self.random.percent(late);
        let after = if late { self.random.within(20..1_000) } else { self.random.within(1..10) };
        self.schedule(after, event());
    }

    fn schedule(&mut self, after: u64, event: Event) {
        self.scheduled += 1;
        self.queue.push(Reverse(ScheduledEvent {
            at: self.now + after,
            order: self.scheduled,
            event,
        }));
    }

    fn counts(&mut self) -> Counts {
        let ledger = self.ledger.borrow();
        let torn = self.hosts.values().map(|host| host.disk.torn()).sum();
        let of = |what: fn(&Client) -> u64| self.clients.iter().map(what).sum();
        let mut counts = std::mem::take(&mut self.counts);
        counts.0.extend([
            ("events", self.scheduled),
            ("calls", self.history.len() as u64),
            ("calls without an answer", self.history.pending()),
            ("updates executed", ledger.executed),
            ("requests logged again", ledger.logged_again),
            ("registrations logged again", ledger.registered_again),
            ("expired", ledger.expired),
            ("fenced", ledger.fenced),
            ("stale", ledger.stale),
            ("window full", ledger.window_full),
            ("writes torn", torn),
            ("clients restarted", of(|client| client.restarts)),
            ("identical replays", of(|client| client.identical_replays)),
        ]);
        counts
    }
}

impl PartialEq for ScheduledEvent {
    fn eq(&self, other: &Self) -> bool {
        self.order == other.order
    }
}

impl Eq for ScheduledEvent {}

impl PartialOrd for ScheduledEvent {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ScheduledEvent {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}
