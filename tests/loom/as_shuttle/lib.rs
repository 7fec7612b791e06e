//! Loom under the names that `src/platform` imports from shuttle.

pub use loom::{sync, thread, thread_local as loom_thread_local};

/// Loom's macro does not accept `const` initializers.
#[macro_export]
macro_rules! thread_local {
    ($(#[$doc:meta])* static $name:ident: $type:ty = const $value:block;) => {
        $crate::loom_thread_local!(static $name: $type = $value);
    };
}
