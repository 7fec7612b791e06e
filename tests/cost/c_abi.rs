//! The workloads of the C ABI.

use std::hint::black_box;
use std::ptr;

use onceflight::ffi::{
    ONCEFLIGHT_BACK_OFF, ONCEFLIGHT_DEFAULT, ONCEFLIGHT_FOREVER, ONCEFLIGHT_LEAD, ONCEFLIGHT_OK,
    ONCEFLIGHT_PENDING, ONCEFLIGHT_REPLAYED, ONCEFLIGHT_SAME_THREAD, onceflight_batch_free,
    onceflight_batch_new, onceflight_batch_outcome, onceflight_begin, onceflight_begin_queued,
    onceflight_begin_request, onceflight_complete, onceflight_complete_counted, onceflight_lead,
    onceflight_options_free, onceflight_options_new, onceflight_options_set_completed_ttl_ms,
    onceflight_queue_free, onceflight_queue_leave, onceflight_queue_new, onceflight_request,
    onceflight_response, onceflight_response_free, onceflight_table, onceflight_table_free,
    onceflight_table_new,
};

use crate::meter::{counted, keys};
use crate::{Workload, workload};

pub const WORKLOADS: &[Workload] = &[
    workload("c_cycle_16", cycle::<16>),
    workload("c_cycle_36", cycle::<36>),
    workload("c_cycle_64", cycle::<64>),
    workload("c_replay_64", replay::<64>),
    workload("c_replay_64k", replay::<65_536>),
    workload("c_queue_leave", leave_queue),
    workload("c_run_16", run),
    workload("c_batch_outcome", batch_outcome),
];

/// The number of keys that a replay workload cycles through.
const HOT: usize = 64;

/// A table used through the C ABI. Calls go through opaque function pointers, so that they are not
/// inlined into the workloads, as for a real C program.
struct Table {
    handle: *mut onceflight_table,
    begin: unsafe extern "C" fn(
        *const onceflight_table,
        *const u8,
        usize,
        u64,
        *mut onceflight_lead,
        *mut *mut onceflight_response,
    ) -> i32,
    complete: unsafe extern "C" fn(
        *const onceflight_table,
        onceflight_lead,
        i32,
        *const u8,
        usize,
    ) -> i32,
    free_response: unsafe extern "C" fn(*mut onceflight_response),
}

impl Table {
    fn new(ttl_ms: u64) -> Self {
        let mut handle = ptr::null_mut();
        let options = onceflight_options_new();
        // SAFETY: The options are freed after their last use, and the output pointer is valid.
        unsafe {
            assert_eq!(ONCEFLIGHT_OK, onceflight_options_set_completed_ttl_ms(options, ttl_ms));
            assert_eq!(ONCEFLIGHT_OK, onceflight_table_new(options, &raw mut handle));
            onceflight_options_free(options);
        }
        Self {
            handle,
            begin: black_box(onceflight_begin),
            complete: black_box(onceflight_complete),
            free_response: black_box(onceflight_response_free),
        }
    }

    fn begin(&self, key: &[u8]) -> (i32, onceflight_lead, *mut onceflight_response) {
        let (mut lead, mut response) = (0, ptr::null_mut());
        let (begin, lead_at, response_at) = (self.begin, &raw mut lead, &raw mut response);
        // SAFETY: The table lives as long as `self`, and the other arguments outlive the call.
        let code = unsafe { begin(self.handle, key.as_ptr(), key.len(), 0, lead_at, response_at) };
        (code, lead, response)
    }

    fn lead(&self, key: &[u8], response: &[u8]) {
        let (code, lead, _) = self.begin(key);
        assert_eq!(ONCEFLIGHT_LEAD, code);
        // SAFETY: the table lives as long as `self`, and the response for the call.
        let code =
            unsafe { (self.complete)(self.handle, lead, 200, response.as_ptr(), response.len()) };
        assert_eq!(ONCEFLIGHT_OK, code);
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        // SAFETY: `self` owns the table, and no call is in progress.
        unsafe { onceflight_table_free(self.handle) };
    }
}

/// Begins and completes a flight without caching its response.
fn cycle<const N: usize>(rounds: usize) -> usize {
    let table = Table::new(0);
    let keys = keys::<N>();
    counted(rounds, |round| table.lead(&keys[round], &[1; 8]))
}

/// Replays a response of `SIZE` bytes from a small cache, and frees the handle.
fn replay<const SIZE: usize>(rounds: usize) -> usize {
    let table = Table::new(3_600_000);
    let keys = keys::<16>();
    for key in &keys[..HOT] {
        table.lead(key, &[1; SIZE]);
    }
    counted(rounds, |round| {
        let (code, _, response) = table.begin(&keys[round % HOT]);
        assert_eq!(ONCEFLIGHT_REPLAYED, code);
        // SAFETY: The response comes from the call above and is freed once.
        unsafe { (table.free_response)(response) };
    })
}

/// Cancels a wait in a queue that holds the waits of all other rounds, which would make a linear
/// search expensive.
fn leave_queue(rounds: usize) -> usize {
    const KEYS: usize = 4; // Several keys are needed to stay within `max_waiters`.
    let table = Table::new(0);
    let (mut queue, mut lead, mut response) = (ptr::null_mut(), 0, ptr::null_mut());
    let keys = keys::<16>();
    // SAFETY: The queue is freed last, and all other arguments outlive the calls.
    unsafe {
        assert_eq!(ONCEFLIGHT_OK, onceflight_queue_new(&raw mut queue));
        for key in &keys[..KEYS] {
            assert_eq!(ONCEFLIGHT_LEAD, table.begin(key).0);
        }
        for tag in 0..keys.len() {
            let key = &keys[tag % KEYS];
            let waits = onceflight_begin_queued(
                table.handle,
                key.as_ptr(),
                key.len(),
                ONCEFLIGHT_FOREVER,
                queue,
                tag as u64,
                &raw mut lead,
                &raw mut response,
            );
            assert_eq!(ONCEFLIGHT_PENDING, waits);
        }
        let allocated = counted(rounds, |round| {
            assert_eq!(ONCEFLIGHT_OK, onceflight_queue_leave(queue, round as u64));
        });
        onceflight_queue_free(queue);
        allocated
    }
}

fn request(key: &[u8], flags: u32) -> onceflight_request {
    onceflight_request {
        struct_size: size_of::<onceflight_request>(),
        key: key.as_ptr(),
        key_len: key.len(),
        fingerprint: ptr::null(),
        fingerprint_len: 0,
        timeout_ms: ONCEFLIGHT_FOREVER,
        lease_ms: ONCEFLIGHT_DEFAULT,
        ttl_ms: ONCEFLIGHT_DEFAULT,
        flags,
        http_name: ptr::null(),
        stale_for_ms: ONCEFLIGHT_DEFAULT,
        renew_before_ms: ONCEFLIGHT_DEFAULT,
    }
}

/// Makes the two calls that `run` in C++ makes for a new key.
fn run(rounds: usize) -> usize {
    let (table, keys) = (Table::new(0), keys::<16>());
    let begin: unsafe extern "C" fn(_, _, _, _) -> _ = onceflight_begin_request;
    let complete: unsafe extern "C" fn(_, _, _, _, _, _) -> _ = onceflight_complete_counted;
    let (begin, complete) = black_box((begin, complete));
    let (mut lead, mut response, mut followers) = (0, ptr::null_mut(), 0);
    counted(rounds, |round| {
        let request = request(&keys[round], ONCEFLIGHT_SAME_THREAD | ONCEFLIGHT_BACK_OFF);
        // SAFETY: the table and all other arguments outlive the calls.
        unsafe {
            let code = begin(table.handle, &raw const request, &raw mut lead, &raw mut response);
            let completed =
                complete(table.handle, lead, 200, [1; 8].as_ptr(), 8, &raw mut followers);
            assert_eq!((ONCEFLIGHT_LEAD, ONCEFLIGHT_OK), (code, completed));
        }
    })
}

/// Reads the last outcome of a batch before its first `next`, which must not search the batch.
fn batch_outcome(rounds: usize) -> usize {
    // The cost of creating the batch depends on the table's random seed. The batch is small so that
    // this variation doesn't affect the count, but large enough that a scan would exceed the bound.
    const LEN: usize = 256;
    let (table, keys) = (Table::new(0), keys::<16>());
    let requests: Vec<_> = keys[..LEN].iter().map(|key| request(key, 0)).collect();
    let (mut batch, mut lead, mut response) = (ptr::null_mut(), 0, ptr::null_mut());
    // SAFETY: the batch is freed last, and all other arguments outlive the calls.
    unsafe {
        let made =
            onceflight_batch_new(table.handle, requests.as_ptr(), requests.len(), &raw mut batch);
        assert_eq!(ONCEFLIGHT_OK, made);
        let allocated = counted(rounds, |_| {
            let code = onceflight_batch_outcome(
                black_box(batch),
                LEN - 1,
                &raw mut lead,
                &raw mut response,
            );
            assert_eq!(ONCEFLIGHT_PENDING, code);
        });
        onceflight_batch_free(batch);
        allocated
    }
}
