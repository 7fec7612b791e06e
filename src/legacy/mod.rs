//! Reads data that earlier releases stored. Nothing here writes an old format, or serves a running
//! process of an earlier release.
//!
//! `tests/released/stored` has samples of each format, in a folder that is named after the commit
//! that wrote them. Python's counterpart of this module is `onceflight/_legacy.py`.

pub(crate) mod http;
