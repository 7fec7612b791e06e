//! `Node`'s blocking calls on a runtime with one worker, which the awaited task needs too.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use onceflight::session::{Node, SessionRequest};
use onceflight::{Error, ErrorKind};
use tokio::runtime::{Builder, Runtime};

use crate::support::{A, kind, table};

/// Long enough that only a hang can reach it.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Runs `call` in a task of `runtime`.
fn in_task<T: Send + 'static>(runtime: &Runtime, call: impl FnOnce() -> T + Send + 'static) -> T {
    runtime.block_on(runtime.spawn(async { call() })).unwrap()
}

fn one_worker() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).build().unwrap()
}

#[test]
fn submit_lets_a_task_apply_the_log() {
    let node = Arc::new(Node::new(table()));
    let response = in_task(&one_worker(), move || {
        let replica = node.clone();
        let incarnation = node.submit_registration(A, b"nonce", TIMEOUT, || {
            tokio::spawn(async move { replica.apply_registration(A, b"nonce", 0) });
            Ok::<(), Error>(())
        })?;
        let request = SessionRequest::new(A, incarnation, 1);
        let replica = node.clone();
        node.submit(&request, TIMEOUT, || {
            tokio::spawn(async move { replica.apply(&request, 0, || (0, "done")) });
            Ok::<(), Error>(())
        })
    });
    assert_eq!(b"done", response.unwrap().data());
}

#[test]
fn submit_times_out_on_a_worker() {
    let node = Node::new(table());
    let soon = Duration::from_millis(5);
    let submit = move || node.submit(&SessionRequest::implicit(A, 1), soon, || Ok::<(), Error>(()));
    assert_eq!(ErrorKind::Timeout, kind(in_task(&one_worker(), submit)));
}

#[test]
fn freeze_lets_a_task_finish_the_current_entry() {
    let node = Arc::new(Node::new(table()));
    let (started, has_started) = mpsc::channel();
    let (finish, may_finish) = mpsc::channel();
    let replica = node.clone();
    let log = thread::spawn(move || {
        replica.apply(&SessionRequest::implicit(A, 1), 0, || {
            started.send(()).unwrap();
            may_finish.recv_timeout(TIMEOUT).expect("the task runs while `freeze` waits");
            (0, "done")
        })
    });
    has_started.recv().unwrap();
    let frozen = in_task(&one_worker(), move || {
        tokio::spawn(async move { finish.send(()) });
        node.freeze()
    });
    log.join().unwrap().unwrap();
    frozen.unwrap();
}
