//! HTTP/1 on a connection, for clients and for the backend. `httparse` reads heads; hyper speaks HTTP/2.
//!
//! With this code, one task serves both connections of a request. hyper needs two tasks, which costs more CPU time.
//!
//! | file | its one idea |
//! |-|-|
//! | `parse.rs` | a head from its bytes, and where its body ends |
//! | `unreadable.rs` | which headers of a response may be left out if they can't be read |
//! | `decode.rs` | a body from its bytes |
//! | `reader.rs`, `writer.rs` | the two directions of a connection |
//! | `syntax.rs` | framing, and the syntax of header values |
//! | `spelling.rs` | names of headers pass as they were written |
//!
//! No framing passes from one connection to another. The reader takes it off, and the writer makes its own from what it really
//! sends. So a client and a backend can't disagree about where a message ends.

mod decode;
mod parse;
mod reader;
mod spelling;
mod syntax;
#[cfg(test)]
mod tests;
mod unreadable;
mod writer;

pub use parse::{RequestTerms, ResponseHead, Unreadable};
pub use reader::{NoHead, RawConnection, Reader};
pub use syntax::Framing;
pub use writer::{Unsent, Writer};
