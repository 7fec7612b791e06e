//! The part of shuttle's API that onceflight uses, implemented by loom.
//!
//! In a model, `src/platform` imports its locks, atomics and threads from a crate named `shuttle`.
//! `tests/loom` gives that name to this adapter, so the library needs no second set of `cfg`
//! branches for loom. Both checkers copy the API of `std`, and differ only in `thread_local!`.

pub use loom::{sync, thread};

#[doc(hidden)]
pub use loom::thread_local as loom_thread_local;

/// Declares a thread-local with a `const` initializer, which loom's own macro does not accept.
#[macro_export]
macro_rules! thread_local {
    ($(#[$attribute:meta])* static $name:ident: $type:ty = const $value:block;) => {
        $crate::loom_thread_local!($(#[$attribute])* static $name: $type = $value);
    };
}
