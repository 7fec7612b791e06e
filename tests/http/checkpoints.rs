//! Tests the rejection of checkpoints. `conformance/test_checkpoints.py` covers checkpoints that
//! the next execution finds.

use std::sync::Arc;

use onceflight::http::Idempotency;
use onceflight::store::Store;
use onceflight::{ErrorKind, IdempotencyTable};

use crate::support::{execution, over_stores, request, response_with};

fn idempotency(store: &Arc<dyn Store>) -> Idempotency {
    Idempotency::builder()
        .at_most_once(false)
        .over(IdempotencyTable::over(Arc::clone(store)).unwrap())
}

/// Sends a payment, and returns the attempt number and checkpoint that its handler saw.
fn pay(idempotency: &Idempotency, key: &str) -> (u32, Option<Vec<u8>>) {
    let mut found = None;
    idempotency.handle(request(key, "100 cents"), |request| {
        let execution = execution(&request);
        found = Some((execution.attempt, execution.checkpoint));
        response_with(201)
    });
    found.expect("executed")
}

/// The handler stores one checkpoint from another thread. Once the response is settled, further
/// ones are stale.
#[test]
fn checkpoint_after_the_response_is_rejected() {
    over_stores(|store| {
        for status in [201, 500, 503] {
            let idempotency = idempotency(store);
            let key = status.to_string();
            let mut late = None;
            idempotency.handle(request(&key, "100 cents"), |request| {
                let execution = execution(&request);
                let helper = execution.clone();
                std::thread::spawn(move || helper.set_checkpoint(b"charged"))
                    .join()
                    .unwrap()
                    .unwrap();
                late = Some(execution);
                response_with(status)
            });
            let late = late.expect("executed");
            let error = late.set_checkpoint(b"late").unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Stale, "{status}");
            if status != 201 {
                assert_eq!(pay(&idempotency, &key), (2, Some(b"charged".to_vec())));
            }
            drop(idempotency);
            let error = late.set_checkpoint(b"later still").unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Stale, "{status}: without a table");
        }
    });
}

#[test]
fn oversized_checkpoint_is_rejected() {
    over_stores(|store| {
        let table =
            IdempotencyTable::builder().max_response_len(10).over(Arc::clone(store)).unwrap();
        let idempotency = Idempotency::builder().at_most_once(false).over(table);
        idempotency.handle(request("k", "100 cents"), |request| {
            let error = execution(&request).set_checkpoint(&[0; 11]).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::TooLarge);
            response_with(500)
        });
        assert_eq!(pay(&idempotency, "k"), (2, None));
    });
}
