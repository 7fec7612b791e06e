//! Encodes the *principal* of a request, which is the value of its `--scope-header`. The proxy and
//! the operator commands must use the same encoding. `proxy/cookies/mod.rs` describes how keys are
//! scoped.

/// Returns the proxy's principal for a caller. The result starts with a prefix that contains line
/// feeds. No header can contain a line feed, so the result never equals a principal that the
/// backend derives. Without the prefix, a backend that shares the store would wait for the record
/// that the proxy holds, and the two would deadlock.
pub fn encode(caller: &[u8]) -> Vec<u8> {
    [b"\nproxy\n", caller].concat()
}
