//! Stale responses are served while they are being renewed.

use super::*;

#[test]
fn stale_response_is_served_during_and_after_failed_renewal() {
    let server = Server::start();
    let (agent, ..) = agent(|it| it.ttl(LONG).renew_before(LONG));
    let get = || text(agent.get(server.url("/sales")).call()).1;
    server.enqueue(http_response(200, "", b"old"));
    assert_eq!(get(), "old");
    for (count, status, received) in [(2, 503, "old"), (3, 200, "new")] {
        thread::scope(|scope| {
            let renews = scope.spawn(get);
            server.requests(count);
            assert_eq!(get(), "old");
            server.enqueue(http_response(status, "", b"new"));
            assert_eq!(renews.join().unwrap(), received);
        });
    }
}

/// Renewing a write would send the payment again within its TTL.
#[test]
fn writes_are_never_renewed() {
    let server = Server::start();
    let (agent, ..) = agent(|it| it.ttl(LONG).renew_before(LONG));
    server.enqueue(http_response(201, "", b"paid"));
    server.enqueue(http_response(201, "", b"paid twice"));
    for _ in 0..2 {
        assert_eq!(text(agent.post(server.url("/pay")).send("100")).1, "paid");
    }
}
