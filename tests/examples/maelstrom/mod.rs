//! Protocol tests of the Maelstrom examples.

mod dedup;
mod input;
mod kv;
mod process;
