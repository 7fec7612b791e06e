//! The reference count of a response orders every use before its reuse or destruction.
//!
//! Loom cannot observe a response's own bytes. Each model therefore accesses one of loom's cells
//! where a program would access the response, and loom reports a race on that cell.

use std::ffi::c_void;
use std::rc::Rc;

use loom::cell::UnsafeCell;
use loom::thread;

use response::{Object, Response};

// The models call private methods, so they compile the file again, with the two modules below.
#[allow(dead_code, reason = "the models use only a few of the methods")]
#[path = "../../../src/response.rs"]
mod response;

mod platform {
    pub use loom::sync::atomic as sync;

    /// ThreadSanitizer's annotations do nothing outside that sanitizer.
    pub mod sanitizer {
        pub fn acquire() {}
        pub fn release() {}
    }
}

mod table {
    pub mod internal {
        #[allow(dead_code, reason = "response.rs only implements the trait")]
        pub trait StoredResponse {
            fn weight(&self) -> usize;
            fn is_failure(&self) -> bool;
        }
    }
}

type Contents = UnsafeCell<()>;

fn read(contents: &Contents) {
    contents.with(|_| ());
}

fn write(contents: &Contents) {
    contents.with_mut(|_| ());
}

#[test]
fn last_reference_destroys_the_object_after_every_use() {
    unsafe extern "C" fn destroy(object: *mut c_void) {
        // SAFETY: The object is the box below, and a response destroys its object only once.
        let contents = unsafe { Box::from_raw(object.cast::<Contents>()) };
        write(&contents);
    }
    loom::model(|| {
        let contents = Box::into_raw(Box::new(Contents::new(())));
        let object = Object { at: contents.cast(), destroy: Some(destroy) };
        let response = Response::with_object(0, &[], object);
        for response in [response.clone(), response.clone(), response] {
            thread::spawn(move || {
                // SAFETY: The response keeps its object alive.
                read(unsafe { &*contents });
                drop(response);
            });
        }
    });
}

#[test]
fn rewrite_follows_the_last_reader() {
    loom::model(|| {
        let (mut writer, reader) = Response::new_pair(0, b"old", &[]);
        let contents = Rc::new(Contents::new(()));
        let readers_contents = Rc::clone(&contents);
        thread::spawn(move || {
            read(&readers_contents);
            drop(reader);
        });
        // Loom fails the model if this loop does not end.
        while writer.rewrite(0, b"new", &[]).is_none() {
            thread::yield_now();
        }
        write(&contents);
    });
}
