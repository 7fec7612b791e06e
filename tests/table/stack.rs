//! The stack that a call occupies while its work runs. Work may recurse through the table, so this
//! limits the depth of a memoized function. Frames are largest in a debug build.

use std::convert::Infallible;
use std::hint::black_box;
use std::{env, ptr};

use crate::support::*;

/// With this many bytes per level, 500 levels fit into a thread's default stack of 2 MiB.
const MAX_BYTES: u64 = 4000;

/// Returns an address in the newest stack frame.
#[inline(never)]
fn stack_address() -> u64 {
    let local = 0_u8;
    ptr::from_ref(black_box(&local)).addr() as u64
}

/// Checks a call that returns the [`stack_address`] of its work.
#[track_caller]
fn assert_small_frames(call: &dyn Fn() -> u64) {
    let bytes = stack_address().abs_diff(black_box(call)());
    // AddressSanitizer moves local variables to the heap, where their distance has no meaning.
    if env::var_os("ASAN_OPTIONS").is_none() {
        assert!(bytes <= MAX_BYTES, "the call occupies {bytes} bytes of stack");
    }
}

#[test]
fn run_has_small_frames() {
    let table = Table::new();
    assert_small_frames(&|| table.run("k", stack_address).unwrap().value);
    assert_small_frames(&|| table.request("k").lease(LONG).run(stack_address).unwrap().value);
}

#[test]
fn try_run_has_small_frames() {
    let table = Table::new();
    let work = || Ok::<_, Infallible>(stack_address());
    assert_small_frames(&|| table.try_run("k", work).unwrap().value);
}

#[test]
fn run_detached_has_small_frames() {
    let table = Table::new();
    assert_small_frames(&|| table.request("k").run_detached(stack_address).unwrap().value);
}

#[test]
fn run_many_has_small_frames() {
    let table = Table::new();
    assert_small_frames(&|| {
        table.run_many(["k"], |_| vec![stack_address()]).remove(0).unwrap().value
    });
}

#[test]
fn run_async_scoped_has_small_frames() {
    let table = Table::new();
    assert_small_frames(&|| {
        let call = table.run_async_scoped("k", async { stack_address() });
        pollster::block_on(call).unwrap().value
    });
}

#[test]
fn begin_and_complete_keep_their_callers_frame_small() {
    let table = Table::new();
    assert_small_frames(&|| {
        let lead = table.begin("k").lead();
        let address = stack_address();
        lead.complete(address).unwrap();
        address
    });
    assert_small_frames(&|| {
        let lead = table.request("k").begin().lead();
        let address = stack_address();
        lead.complete_for(address, LONG).unwrap();
        address
    });
}

#[cfg(feature = "store")]
#[test]
fn store_backed_calls_have_small_frames() {
    use std::sync::Arc;

    use onceflight::store::MemoryStore;
    use onceflight::{IdempotencyTable, Outcome, Response};

    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let work = || Response::new(0, &stack_address().to_le_bytes());
    let fallible_work = || Ok::<_, Infallible>(work());
    let address =
        |outcome: Outcome<Response>| u64::from_le_bytes(outcome.value.data().try_into().unwrap());
    assert_small_frames(&|| address(table.run("a", work).unwrap()));
    assert_small_frames(&|| address(table.try_run("b", fallible_work).unwrap()));
    assert_small_frames(&|| address(table.request("c").run_detached(work).unwrap()));
    assert_small_frames(&|| address(table.run_many(["d"], |_| vec![work()]).remove(0).unwrap()));
}
