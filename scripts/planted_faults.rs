//! Deliberate faults that show that each sanitizer is active. A clean run of the tests proves
//! nothing otherwise.

use std::hint::black_box;
use std::thread;

static mut SHARED: u64 = 0;

fn main() {
    match std::env::args().nth(1).as_deref() {
        Some("race") => race(),
        Some("overflow") => overflow(),
        Some("leak") => leak(),
        _ => panic!("expected `race`, `overflow` or `leak`"),
    }
}

fn race() {
    let count = || {
        for _ in 0..10_000 {
            // SAFETY: This is a deliberate data race, which ThreadSanitizer must report.
            unsafe { SHARED = black_box(SHARED) + 1 };
        }
    };
    let other = thread::spawn(count);
    count();
    other.join().expect("the thread doesn't panic");
}

fn overflow() {
    let bytes = black_box(vec![0_u8; 16]);
    // SAFETY: This read is deliberately out of bounds, which AddressSanitizer must report.
    black_box(unsafe { *bytes.as_ptr().add(black_box(16)) });
}

fn leak() {
    for _ in 0..100 {
        std::mem::forget(black_box(vec![1_u8; 64]));
    }
}
