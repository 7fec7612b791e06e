//! Has `src/platform/sync.rs` take the model checker's locks, threads and clock.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-cfg=onceflight_shuttle");
}
