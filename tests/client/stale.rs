//! Old responses while new ones are fetched.

use super::*;

#[test]
fn reads_get_the_old_response_during_a_renewal_and_after_its_failure() {
    let server = Server::start();
    let (agent, ..) = agent(|it| it.ttl(LONG).renew_before(LONG));
    let get = || text(agent.get(server.url("/sales")).call()).1;
    server.answer(answer(200, "", b"old"));
    assert_eq!(get(), "old");
    for (count, status, had) in [(2, 503, "old"), (3, 200, "new")] {
        thread::scope(|scope| {
            let renews = scope.spawn(get);
            server.asked(count);
            assert_eq!(get(), "old");
            server.answer(answer(status, "", b"new"));
            assert_eq!(renews.join().unwrap(), had);
        });
    }
}

/// Catches a payment that is sent again within its ttl.
#[test]
fn a_write_is_never_renewed() {
    let server = Server::start();
    let (agent, ..) = agent(|it| it.ttl(LONG).renew_before(LONG));
    server.answer(answer(201, "", b"paid"));
    server.answer(answer(201, "", b"paid twice"));
    for _ in 0..2 {
        assert_eq!(text(agent.post(server.url("/pay")).send("100")).1, "paid");
    }
}
