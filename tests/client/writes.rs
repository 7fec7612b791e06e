//! Tests which identical writes are merged.

use super::*;

fn default_agent(builder: Builder) -> (Agent, Coalesce) {
    let coalesce = builder.wait(TIMEOUT).build();
    (Agent::config_builder().middleware(coalesce.clone()).build().into(), coalesce)
}

#[test]
fn writes_without_a_caller_are_all_sent() {
    for (method, builder, wish) in [
        ("POST", Coalesce::builder(), Wish::new()),
        ("PUT", Coalesce::builder(), Wish::new()),
        ("POST", Coalesce::builder(), Wish::new().caller("")),
        ("POST", Coalesce::builder().mutation_ttl(Duration::ZERO), Wish::new()),
    ] {
        let server = Server::start();
        let (agent, _) = default_agent(builder);
        let pay = || {
            let request = ureq::http::Request::builder().method(method).uri(server.url("/pay"));
            text(agent.run(request.extension(wish.clone()).body("100").unwrap())).1
        };
        thread::scope(|scope| {
            let customers = [scope.spawn(pay), scope.spawn(pay)];
            assert!(server.requests(2).iter().all(|request| request.body == b"100"));
            server.enqueue(http_response(201, "", b"1"));
            server.enqueue(http_response(201, "", b"2"));
            let [ada, bob] = customers.map(|customer| customer.join().unwrap());
            assert_ne!(ada, bob);
        });
    }
}

#[test]
fn writes_are_merged_for_a_caller_or_on_request() {
    for (builder, wish) in [
        (Coalesce::builder(), Wish::new().caller("ada")),
        (Coalesce::builder(), Wish::new().key("order-7")),
        (Coalesce::builder(), Wish::new().reads()),
        (Coalesce::builder(), Wish::new().ttl(LONG)),
        (Coalesce::builder().ttl(LONG), Wish::new()),
        (Coalesce::builder().mutation_ttl(LONG), Wish::new()),
        (Coalesce::builder().merge_writes(true), Wish::new()),
    ] {
        let server = Server::start();
        let (agent, coalesce) = default_agent(builder);
        let pay = || text(agent.post(server.url("/pay")).extension(wish.clone()).send("100")).1;
        let paid = run_concurrently(&server, &coalesce, 2, pay, http_response(201, "", b"paid"));
        assert_eq!(paid, ["paid"; 2], "{wish:?}");
    }
}
