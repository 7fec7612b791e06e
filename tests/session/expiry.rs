//! Expiry and LRU eviction. Callers supply the log time.

use onceflight::ErrorKind::{Expired, SeqStale};
use onceflight::session::SessionRequest;

use crate::support::{A, B, Calls, add, kind, table, untagged, with};

#[test]
fn session_expires_exactly_at_timeout() {
    for unused in [99, 100] {
        let mut table = with(|builder| builder.timeout_ms(100));
        let incarnation = table.register(A, "n", 1000).unwrap();
        let expired = table.keep_alive(A, incarnation, 1000 + unused).is_err();
        assert_eq!(unused == 100, expired);
    }
}

#[test]
fn every_change_expires_sessions_first() {
    let after = |change: fn(&mut onceflight::SessionTable, u64)| {
        let mut table = with(|builder| builder.timeout_ms(100));
        let incarnation = table.register(A, "n", 0).unwrap();
        table.lead(&SessionRequest::new(A, incarnation, 1), b"kept");
        change(&mut table, incarnation);
        (table.names(), table.response_bytes())
    };
    let gone = (vec![], 0);
    assert_eq!(
        gone,
        after(|table, incarnation| {
            let request = SessionRequest::new(A, incarnation, 2);
            assert_eq!(Expired, kind(table.begin(&request, 100)));
        })
    );
    assert_eq!(
        gone,
        after(|table, incarnation| {
            assert_eq!(
                Expired,
                kind(add(table, &SessionRequest::new(A, incarnation, 2), 100, &mut 0))
            );
        })
    );
    assert_eq!(
        gone,
        after(|table, incarnation| {
            assert_eq!(Expired, kind(table.keep_alive(A, incarnation, 100)));
        })
    );
    assert_eq!(gone, after(|table, _| assert_eq!(1, table.expire(100).unwrap())));
    let b_alone = (vec!["b".to_owned()], 0);
    assert_eq!(
        b_alone,
        after(|table, incarnation| assert!(incarnation < table.register(B, "n", 100).unwrap()))
    );
    // The nonce of an expired session is no longer recognized.
    let a_recreated = (vec!["a".to_owned()], 0);
    assert_eq!(
        a_recreated,
        after(|table, incarnation| assert!(incarnation < table.register(A, "n", 100).unwrap()))
    );
    // Unregistration has no timestamp.
    assert_eq!(gone, after(|table, _| table.unregister(A).unwrap()));
}

#[test]
fn every_use_resets_timeout() {
    let keeps = |name: &str, use_it: fn(&mut onceflight::SessionTable, u64)| {
        let mut table = with(|builder| builder.timeout_ms(100));
        let incarnation = table.register(A, "n", 0).unwrap();
        table.lead(&SessionRequest::new(A, incarnation, 1), b"");
        table.lead(&SessionRequest::new(A, incarnation, 2).ack(2), b"");
        use_it(&mut table, incarnation);
        assert_eq!(0, table.expire(149).unwrap(), "{name}");
        assert_eq!(1, table.expire(150).unwrap(), "{name}");
    };
    keeps("a lead", |table, incarnation| {
        add(table, &SessionRequest::new(A, incarnation, 3), 50, &mut 0).unwrap();
    });
    keeps("a replay", |table, incarnation| {
        assert!(add(table, &SessionRequest::new(A, incarnation, 2), 50, &mut 0).unwrap().replayed);
    });
    keeps("a refusal", |table, incarnation| {
        assert_eq!(SeqStale, kind(table.begin(&SessionRequest::new(A, incarnation, 1), 50)));
    });
    keeps("a registration", |table, incarnation| {
        assert_eq!(incarnation, table.register(A, "n", 50).unwrap());
    });
    keeps("a keep-alive", |table, incarnation| table.keep_alive(A, incarnation, 50).unwrap());
}

/// The clock of a new leader may be behind.
#[test]
fn log_time_never_decreases() {
    let mut table = with(|builder| builder.timeout_ms(100));
    let incarnation = table.register(A, "n", 1000).unwrap();
    table.keep_alive(A, incarnation, 500).unwrap();
    assert_eq!((1000, 1000), (table.now_ms(), table.sessions().next().unwrap().last_used_ms));
    assert_eq!(0, table.expire(1099).unwrap());
    let late = table.register(B, "n", 0).unwrap();
    assert_eq!(1099, table.sessions().last().unwrap().last_used_ms);
    assert_eq!(1, table.expire(1100).unwrap());
    table.keep_alive(B, late, 0).unwrap();
    assert_eq!(Expired, kind(table.keep_alive(A, incarnation, 0)));
}

#[test]
fn expire_removes_due_sessions_in_lru_order() {
    let mut table = untagged(&with(|builder| builder.timeout_ms(100)));
    for (at, client) in (0..).zip([b"a", b"b", b"c", b"d", b"e"]) {
        table.register(client, "n", at * 10).unwrap();
    }
    table.keep_alive(A, 1, 45).unwrap();
    assert_eq!(0, table.expire(109).unwrap());
    assert_eq!(2, table.expire(120).unwrap());
    assert_eq!(["d", "e", "a"], *table.names());
    assert_eq!(1, table.expire(130).unwrap());
    assert_eq!(2, table.expire(10_000).unwrap());
    assert_eq!(0, table.expire(u64::MAX).unwrap());
}

/// Removing the session that is due next must not shift the expiry of the others.
#[test]
fn next_expiry_is_correct_after_removal() {
    let mut table = with(|builder| builder.timeout_ms(100));
    let incarnation = table.register(A, "n", 0).unwrap();
    table.register(B, "n", 50).unwrap();
    table.unregister(A).unwrap();
    assert_eq!(0, table.expire(149).unwrap());
    assert_eq!(1, table.expire(150).unwrap());
    let next = table.register(A, "n", 200).unwrap();
    assert!(next > incarnation);
    assert_eq!(0, table.expire(299).unwrap());
    assert_eq!(1, table.expire(300).unwrap());
}

#[test]
fn max_timeout_never_expires() {
    let mut table = with(|builder| builder.timeout_ms(u64::MAX));
    let incarnation = table.register(A, "n", 7).unwrap();
    for now in [1 << 40, u64::MAX - 1, u64::MAX, u64::MAX] {
        assert_eq!(0, table.expire(now).unwrap());
        table.keep_alive(A, incarnation, now).unwrap();
    }
    let mut table = onceflight::SessionTable::restore(&table.bytes()).unwrap();
    table.keep_alive(A, incarnation, u64::MAX).unwrap();
}

#[test]
fn least_recently_used_is_evicted_first() {
    let mut table = with(|builder| builder.max_sessions(3));
    let a = table.open_session(A);
    let b = table.open_session(B);
    let c = table.open_session(b"c");
    add(&mut table, &SessionRequest::new(A, a, 1), 0, &mut 0).unwrap();
    assert_eq!(["b", "c", "a"], *table.names());
    table.open_session(b"d");
    assert_eq!(["c", "a", "d"], *table.names());
    assert_eq!(Expired, kind(table.keep_alive(B, b, 0)));
    // Rejected and replayed requests count as uses.
    table.rejection(&SessionRequest::new(b"c", c, 9));
    table.replay(&SessionRequest::new(A, a, 1));
    table.lead(&SessionRequest::implicit(b"e", 1), b"");
    assert_eq!(["c", "a", "e"], *table.names());
    // Peeks and requests with the wrong incarnation do not.
    table.peek(b"c", c, 1).unwrap();
    assert_eq!(Expired, table.rejection(&SessionRequest::new(b"c", c + 9, 1)));
    table.open_session(b"f");
    assert_eq!(["a", "e", "f"], *table.names());
}

#[test]
fn reregistration_evicts_no_other_session() {
    let mut table = with(|builder| builder.max_sessions(2));
    table.open_session(A);
    table.open_session(B);
    table.register(A, "another", 0).unwrap();
    assert_eq!(["b", "a"], *table.names());
    table.open_session(b"c");
    assert_eq!(["a", "c"], *table.names());
}

#[test]
fn new_session_evicts_old_at_capacity() {
    let mut table = with(|builder| builder.max_sessions(1));
    for _ in 0..3 {
        table.lead(&SessionRequest::implicit(A, 1), b"a's");
        table.lead(&SessionRequest::implicit(B, 1), b"b's");
    }
    assert_eq!((1, 3), (table.len(), table.response_bytes()));
}

#[test]
fn reused_slot_starts_empty() {
    let mut table = table();
    for round in 0_u64..200 {
        let client = round.to_le_bytes();
        let incarnation = table.open_session(&client);
        let request = SessionRequest::new(&client, incarnation, 1);
        table.lead(&request, &client);
        assert_eq!(client, *table.replay(&request).data());
        if round >= 70 {
            table.unregister((round - 70).to_le_bytes()).unwrap();
        }
    }
    assert_eq!((70, 70 * 8), (table.len(), table.response_bytes()));
}

/// More sessions expire than one change removes. The remainder must be unobservable.
#[test]
fn mass_expiry_is_immediate_and_freed_in_batches() {
    const SESSIONS: u32 = 5000;
    let configure =
        |it: onceflight::session::Builder| it.timeout_ms(100).max_sessions(SESSIONS + 2);
    for refuse in [false, true] {
        let mut table =
            with(|it| if refuse { configure(it).refuse_when_full() } else { configure(it) });
        for client in 0..SESSIONS {
            let client = client.to_le_bytes();
            table.apply(&SessionRequest::implicit(&client, 1), 0, || (0, "0123456789")).unwrap();
        }
        let incarnation = table.register(A, "n", 50).unwrap();
        let mut rows = crate::rows::Rows::default();
        table.save(&mut rows).unwrap();
        assert_eq!(u64::from(SESSIONS), table.expire(100).unwrap());
        assert_eq!(["a"], *table.names());
        table.save(&mut rows).unwrap();
        let snapshot = table.bytes();
        let mut restored = onceflight::SessionTable::restore(&snapshot).unwrap();
        let mut loaded = rows.load().unwrap();
        assert!(rows.sessions.len() > 1000, "they go with later changes");
        let late = (SESSIONS - 1).to_le_bytes();
        let mut tables = [&mut table, &mut restored, &mut loaded];
        for table in &mut tables {
            assert_eq!((1, &snapshot), (table.len(), &table.bytes()));
            assert_eq!(Expired, kind(table.peek(late, 0, 2)));
            assert_eq!(Ok(None), table.peek(late, 0, 1));
            assert_eq!(Expired, kind(table.unregister(late)));
            assert_eq!(Expired, kind(table.begin(&SessionRequest::implicit(&late, 2), 0)));
            table.lead(&SessionRequest::implicit(&late, 1), b"anew");
        }
        for _ in 0..SESSIONS / 1000 {
            for table in &mut tables {
                table.keep_alive(A, incarnation, 100).unwrap();
            }
        }
        for table in tables {
            assert_eq!((2, 4), (table.len(), table.response_bytes()));
            // A longer timeout does not revive expired sessions.
            table.set_limits(table.limits().timeout_ms(1 << 40)).unwrap();
            assert_eq!(2, table.len());
        }
        assert_eq!(table.bytes(), restored.bytes());
        assert_eq!(table.bytes(), loaded.bytes());
    }
}
