//! Checkpoints that are refused. `conformance/test_checkpoints.py` has those that the next execution finds.

use std::sync::Arc;

use onceflight::http::Idempotency;
use onceflight::store::Store;
use onceflight::{ErrorKind, IdempotencyTable};

use crate::support::{answer, execution, over_stores, request};

fn idempotency(store: &Arc<dyn Store>) -> Idempotency {
    Idempotency::new(IdempotencyTable::over(Arc::clone(store)).unwrap())
}

/// Sends a payment, and answers which attempt it was and what that found.
fn pay(idempotency: &Idempotency, key: &str) -> (u32, Option<Vec<u8>>) {
    let mut found = None;
    idempotency.handle(request(key, "100 cents"), |request| {
        let execution = execution(&request);
        found = Some((execution.attempt, execution.checkpoint));
        answer(201)
    });
    found.expect("executed")
}

/// Left by a thread of the handler's, and refused once the request is answered.
#[test]
fn what_comes_after_the_answer_is_refused() {
    over_stores("checkpoints-late", |store| {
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
                answer(status)
            });
            let late = late.expect("executed");
            let told = late.set_checkpoint(b"late").unwrap_err();
            assert_eq!(told.kind(), ErrorKind::Stale, "{status}");
            if status != 201 {
                assert_eq!(pay(&idempotency, &key), (2, Some(b"charged".to_vec())));
            }
            drop(idempotency);
            let told = late.set_checkpoint(b"later still").unwrap_err();
            assert_eq!(told.kind(), ErrorKind::Stale, "{status}: without a table");
        }
    });
}

#[test]
fn one_that_is_too_large_is_refused() {
    over_stores("checkpoints-large", |store| {
        let table =
            IdempotencyTable::builder().max_response_len(10).over(Arc::clone(store)).unwrap();
        let idempotency = Idempotency::new(table);
        idempotency.handle(request("k", "100 cents"), |request| {
            let told = execution(&request).set_checkpoint(&[0; 11]).unwrap_err();
            assert_eq!(told.kind(), ErrorKind::TooLarge);
            answer(500)
        });
        assert_eq!(pay(&idempotency, "k"), (2, None));
    });
}
