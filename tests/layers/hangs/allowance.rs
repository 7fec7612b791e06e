//! Tests how the timeout of a page grows and shrinks.

use super::{INTERVAL, PERIOD, REJECTIONS, Site, settle};
use crate::support::{Call, MAX_WAIT, get, read, request, run, send};

fn succeed(call: Call) {
    call.respond(200, &[("cache-control", "max-age=0")], "page");
}

impl Site {
    /// Lets whole periods pass, one at a time.
    async fn advance_periods(&mut self, periods: u64) {
        for _ in 0..periods {
            self.advance(PERIOD).await;
        }
    }

    /// Lets a request hang, and returns the number of periods until its follower is forwarded. The
    /// page's allowance doubles as a result.
    async fn time_out(&mut self) -> u64 {
        let clients = [self.arrive().await, self.arrive().await];
        let start = self.now();
        while self.calls.len() < 2 {
            self.advance(PERIOD).await;
        }
        for client in clients {
            client.abort();
        }
        settle().await;
        self.calls.clear();
        (self.now() - start) / PERIOD
    }

    /// Responds to a request without followers after some seconds.
    async fn respond_after(&mut self, seconds: u64, respond: fn(Call)) {
        let client = self.arrive().await;
        self.advance(seconds).await;
        respond(self.take_call(0));
        drop(client.await.unwrap());
    }
}

/// The service finishes every request, so each extra one would occupy a worker for three periods.
#[test]
fn slow_page_stops_getting_extra_requests() {
    const DURATION: u64 = 3 * PERIOD;
    let mut site = Site::new(|layer| layer);
    run(async {
        while site.now() < 20 * PERIOD {
            site.visit_until(site.now() + INTERVAL).await;
            if site.now() - site.calls[0].0 >= DURATION {
                site.serve_all_from(0).await;
                site.calls.clear();
            }
            assert!(site.calls.len() <= 1 || site.now() < 2 * DURATION + PERIOD, "{}", site.now());
        }
    });
}

#[test]
fn only_a_quick_success_halves_the_allowance() {
    let quick = (PERIOD - 1, succeed as fn(Call));
    let slow = (PERIOD, succeed as fn(Call));
    for (responses, expected) in [
        (&[][..], 4),
        (&[quick], 2),
        (&[quick; 3], 1),
        (&[slow], 4),
        (&[(0, REJECTIONS[0])], 4),
        (&[(0, REJECTIONS[4])], 4),
    ] {
        let mut site = Site::new(|layer| layer);
        run(async {
            assert_eq!([site.time_out().await, site.time_out().await], [1, 2]);
            for &(seconds, respond) in responses {
                site.respond_after(seconds, respond).await;
            }
            assert_eq!(site.clock.receiver_count(), 0);
            assert_eq!(site.time_out().await, expected);
        });
    }
}

#[test]
fn allowance_belongs_to_one_page_and_survives_writes() {
    let mut site = Site::new(|layer| layer.window(MAX_WAIT));
    run(async {
        assert_eq!(site.time_out().await, 1);
        let write = send(&site.setup.service, request("POST", "/a", &[], "tea"));
        site.setup.calls.next().await.respond(204, &[], "");
        read(write).await;
        assert_eq!(site.time_out().await, 2);
        site.request = || get("/b");
        assert_eq!(site.time_out().await, 1);
    });
}

#[test]
fn allowance_passes_without_followers() {
    let mut site = Site::new(|layer| layer);
    run(async {
        assert_eq!([site.time_out().await, site.time_out().await], [1, 2]);
        let _sender = site.arrive().await;
        site.arrive().await.abort();
        settle().await;
        site.advance_periods(4).await;
        let _later = site.arrive().await;
        assert_eq!(site.calls.len(), 2);
    });
}

#[test]
fn coalesced_write_always_waits_for_one_period() {
    let mut site = Site::with_writes(|layer| layer);
    run(async {
        assert_eq!([site.time_out().await, site.time_out().await], [1, 1]);
    });
}
