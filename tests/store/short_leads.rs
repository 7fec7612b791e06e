//! A lead that is shorter than a follower's round trip ends before the follower can flag it as
//! watched. The follower's claim must still return, so that its table can ask for a copy of a result.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use onceflight::store::{Claim, Settled};
use test_support::proxy::listen;

use crate::harness::*;

/// A follower needs far fewer requests than this to log in, prepare its statements and claim.
const MAX_REPLACED_LEADS: usize = 100;

#[test]
fn postgres_claim_returns_while_leads_keep_changing() {
    assert_claims_again_at_once(follow_short_leads(&POSTGRES));
}

#[test]
fn mysql_claim_returns_while_leads_keep_changing() {
    assert_claims_again_at_once(follow_short_leads(&MYSQL));
}

#[test]
fn memcached_claim_returns_while_leads_keep_changing() {
    let lease_left = follow_short_leads(&MEMCACHED);
    assert!(lease_left > Some(Duration::ZERO), "the follower polls, so it gets the real lease");
}

/// An SQL store sends no notification for a lead that nobody has flagged.
fn assert_claims_again_at_once(lease_left: Option<Duration>) {
    assert_eq!(lease_left, Some(Duration::ZERO));
}

/// Claims a key whose lead is replaced before each of the follower's requests, and returns the
/// remaining lease that the claim reports.
fn follow_short_leads(backend: &'static Backend) -> Option<Duration> {
    // With a single server, the relay's address can't change where Memcached places the record.
    let url = World::new(backend).url.split(',').next().unwrap().to_owned();
    let near = World::of(backend, url.clone(), unique().into_bytes());
    let key = near.key("k");
    let leads = Arc::new(Mutex::new(vec![near.store().lead(&key, &claim()).held]));
    let replace_lead = {
        let leader = near.store().clone();
        let key = key.clone();
        let leads = Arc::clone(&leads);
        move || {
            let mut leads = leads.lock().unwrap();
            if leads.len() <= MAX_REPLACED_LEADS {
                let held = *leads.last().unwrap();
                assert_eq!(leader.complete(&key, held, b"page", Duration::ZERO), Settled::Done);
                leads.push(leader.lead(&key, &claim()).held);
            }
        }
    };
    let server = url.rsplit(['@', '/']).find(|part| part.contains(':')).unwrap();
    let relay = start_relay(server.to_owned(), replace_lead);
    let far = World::of(backend, url.replace(server, &relay), near.scope.clone());

    let (_, lease_left) = in_progress(far.store().claim(&key, &Claim { watch: true, ..claim() }));
    let leads = leads.lock().unwrap().len();
    assert!(leads <= MAX_REPLACED_LEADS, "the claim returned only after the last lead had begun");
    lease_left
}

/// Returns an address that forwards to `server`, and calls `before_request` before each request.
fn start_relay(server: String, before_request: impl Fn() + Clone + Send + 'static) -> String {
    let listener = listen();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(&server).unwrap();
            let before_request = before_request.clone();
            thread::spawn(move || relay(&client, &server, before_request));
        }
    });
    address
}

fn relay(mut client: &TcpStream, mut server: &TcpStream, before_request: impl Fn()) {
    thread::scope(|scope| {
        scope.spawn(move || io::copy(&mut server, &mut client));
        let mut request = [0; 8 << 10];
        while let Ok(len @ 1..) = client.read(&mut request) {
            before_request();
            server.write_all(&request[..len]).unwrap();
        }
        let _ = server.shutdown(Shutdown::Both);
    });
}
