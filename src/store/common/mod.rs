//! Rules and helpers that several stores share.

#[cfg(feature = "servers")]
pub(super) mod checkpoint_numbers;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis"))]
pub(super) mod durability;
pub(super) mod expiry_grace;
pub(super) mod process_local;
#[cfg(any(feature = "servers", feature = "sqlite"))]
pub(super) mod redact;
pub(super) mod rules;
pub(super) mod undecided_response;
