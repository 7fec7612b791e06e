//! Reads data that earlier releases stored. Nothing here writes an old format, or serves a running
//! process of an earlier release.
//!
//! `tests/released/stored` has samples of each format, in a folder that is named after the commit
//! that wrote them. Python's counterpart of this module is `onceflight/_legacy.py`.
//!
//! This module has the code that exists only to read old data. A migration or a decoder that today's
//! data needs too is beside its format:
//!
//! | old format | written by | read in |
//! |-|-|-|
//! | HTTP records with other names or fingerprints | up to 4992602 | `http/` here |
//! | SQLite schema 1, and files without the view `onceflight_keys` | up to 0fa65cf | `store/sqlite/schema.rs` |
//! | SQLite leases with a boot ID of zeros | up to 182a19c, on macOS | `store/sqlite/statements.rs` |
//! | Postgres schema 1 | 31359f1 | `store/postgres/schema.rs` |
//! | Redis records without the flag "forgotten" | up to 181e1ff | `store/redis/mod.rs` |
//! | `@once` records that are repeatable without a mark | d6d4f8b | `is_legacy_repeatable` in `store/sql/caller` |
//! | session snapshots of format 1, and files without a change log | 31359f1 | `session/codec.rs`, `session/sqlite.rs` |
//! | session logs with untagged incarnations, and rows without stamps | up to 5f91736 | `session/incarnation.rs`, `session/save.rs` |
//! | records of `onceflight run` that lack later fields | up to 182a19c | `bin/onceflight/run/record.rs` |

pub(crate) mod http;
