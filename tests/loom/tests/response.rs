//! The reference count of a response orders every use before its reuse or destruction.

#![allow(dead_code)]

use std::ffi::c_void;

use loom::cell::UnsafeCell;
use response::{Object, Response};

#[path = "../../../src/response.rs"]
mod response;

mod platform {
    pub use loom::sync::atomic as sync;
    pub mod sanitizer {
        pub fn acquire() {}
        pub fn release() {}
    }
}

mod table {
    pub mod internal {
        pub trait StoredResponse {
            fn weight(&self) -> usize;
        }
    }
}

#[test]
fn last_reference_destroys_the_object_after_every_use() {
    unsafe extern "C" fn destroy(object: *mut c_void) {
        // SAFETY: The object is the box below.
        unsafe { Box::from_raw(object.cast::<UnsafeCell<()>>()) }.with_mut(|_| ());
    }
    loom::model(|| {
        let at = Box::into_raw(Box::new(UnsafeCell::new(()))).cast();
        let response = Response::with_object(0, &[], Object { at, destroy: Some(destroy) });
        for response in [response.clone(), response.clone(), response] {
            // SAFETY: The response keeps its object alive.
            loom::thread::spawn(move || {
                unsafe { &*at.cast::<UnsafeCell<()>>() }.with(|_| ());
                drop(response);
            });
        }
    });
}

#[test]
fn rewrite_follows_the_last_reader() {
    loom::model(|| {
        let (mut own, other) = Response::new_pair(0, b"old", &[]);
        let bytes = std::rc::Rc::new(UnsafeCell::new(()));
        let read = bytes.clone();
        loom::thread::spawn(move || (read.with(|_| ()), drop(other)));
        while own.rewrite(0, b"new", &[]).is_none() {
            loom::thread::yield_now();
        }
        bytes.with_mut(|_| ());
    });
}
