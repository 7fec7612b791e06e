//! The [`Store`](super::Store) trait, and the arguments and results of its methods.

pub(crate) mod batch;
pub(crate) mod call_context;
pub(super) mod capabilities;
pub(super) mod claim;
pub(super) mod connection_hold;
pub(super) mod listener;
pub(super) mod record;
pub(crate) mod request;
pub(super) mod settle;
pub(crate) mod size_limit;
pub(super) mod store;
pub(super) mod transaction;
