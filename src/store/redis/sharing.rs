//! Pipelines the scripts of the calls that wait for a connection. See `pool/sharing.rs`.
//!
//! One pipeline can contain different scripts, and each caller handles its own reply, including a
//! redirection. A script that can return a record is replaced with its bounded variant, because a
//! large reply would delay all that follow it, and the server has to buffer them.

use std::cell::Cell;
use std::time::Instant;

use super::connection::RedisReply;
use super::names::Keys;
use super::reply;
use super::script::Script;
use super::server::{Command, RedisServer, Request};
use crate::error::Error;
use crate::store::api::batch::MAX_BYTES;
use crate::store::pool::{Answers, Batchable, MAX_MEMBERS};

/// A larger record is returned only to a request that has declared its size to the pool.
const MAX_UNEXPECTED_LEN: usize = MAX_BYTES / MAX_MEMBERS;

/// Whether a request may share a round trip, and in which form.
#[derive(Clone, Copy)]
pub(super) enum Sharing<'a> {
    Never,
    /// The reply is always short.
    Unchanged,
    Bounded(BoundedCall<'a>),
}

/// A call of a script that includes `bounded.lua`, without the argument for the limit.
#[derive(Clone, Copy)]
pub(super) struct BoundedCall<'a> {
    pub script: &'a Script,
    pub keys: &'a Keys,
    pub args: &'a [&'a [u8]],
}

/// [`Script::by_hash`] or [`Script::by_text`].
type Encode = fn(&Script, &Keys, &[&[u8]]) -> Vec<u8>;

impl BoundedCall<'_> {
    fn command(&self, encode: Encode, max_len: usize) -> Vec<u8> {
        let max_len = max_len.to_string();
        encode(self.script, self.keys, &[&[max_len.as_bytes()], self.args].concat())
    }
}

struct QueuedRequest {
    command: Vec<u8>,
    has_deadline: bool,
    replicas: u32,
}

impl Batchable for QueuedRequest {
    /// A request that needs no replicas must not wait for them.
    fn is_compatible(&self, other: &Self) -> bool {
        self.replicas == other.replicas
    }
}

impl RedisServer {
    /// Like [`call_alone`](Self::call_alone), but shares a round trip if the request allows that,
    /// and has to wait for a connection.
    pub(super) fn call(
        &self,
        request: Request<'_>,
        deadline: Instant,
    ) -> Result<RedisReply, Error> {
        match request.sharing {
            Sharing::Unchanged if !request.follows_ask_redirect => {
                self.share_unchanged(request, deadline)
            }
            Sharing::Bounded(bounded) if !request.follows_ask_redirect => {
                self.share_bounded(request, bounded, deadline)
            }
            _ => self.call_alone(request, deadline),
        }
    }

    fn share_unchanged(
        &self,
        request: Request<'_>,
        deadline: Instant,
    ) -> Result<RedisReply, Error> {
        let alone = || self.call_alone(request, deadline);
        self.share(request, 0, || request.command.to_vec(), alone, deadline)
    }

    fn share_bounded(
        &self,
        request: Request<'_>,
        bounded: BoundedCall<'_>,
        deadline: Instant,
    ) -> Result<RedisReply, Error> {
        let went_alone = Cell::new(false);
        let alone = || {
            went_alone.set(true);
            self.call_alone(request, deadline)
        };
        let first = || bounded.command(Script::by_hash, MAX_UNEXPECTED_LEN);
        let mut reply = self.share(request, 0, first, alone, deadline)?;
        if !went_alone.get() && reply.as_ref().is_err_and(|error| error.code() == "NOSCRIPT") {
            // The caller's own retry could go alone, which would not load the bounded variant.
            let command = bounded.command(Script::by_text, MAX_UNEXPECTED_LEN);
            reply = self.share_unchanged(Request { command: &command, ..request }, deadline)?;
        }
        let oversized = |reply: &RedisReply| reply.as_ref().ok().and_then(reply::oversized);
        if let Some(len) = oversized(&reply) {
            let second = || bounded.command(Script::by_hash, len);
            reply = self.share(request, len, second, alone, deadline)?;
        }
        // The record may have been replaced by a larger one in the meantime.
        if oversized(&reply).is_some() { alone() } else { Ok(reply) }
    }

    /// `command` encodes the request for a batch. `reply_len` is the size of its reply, if known.
    fn share(
        &self,
        request: Request<'_>,
        reply_len: usize,
        command: impl FnOnce() -> Vec<u8>,
        alone: impl FnOnce() -> Result<RedisReply, Error>,
        deadline: Instant,
    ) -> Result<RedisReply, Error> {
        let Request { has_deadline, replicas, .. } = request;
        let queued = || QueuedRequest { command: command(), has_deadline, replicas };
        let send_batch =
            |requests: &[&QueuedRequest], deadline| self.send_batch(requests, replicas, deadline);
        self.pool.share(deadline, request.command.len() + reply_len, queued, send_batch, alone)
    }

    fn send_batch(
        &self,
        requests: &[&QueuedRequest],
        replicas: u32,
        deadline: Instant,
    ) -> Result<Answers<RedisReply>, Error> {
        let commands = requests.iter().map(|request| Command {
            packed: &request.command,
            has_deadline: request.has_deadline,
        });
        let replies = self.pipeline(&commands.collect::<Vec<_>>(), replicas, deadline)?;
        // Only a single call reads the clock again after LATE, and reconnects after READONLY.
        let is_final = |reply: &RedisReply| {
            !reply.as_ref().is_err_and(|error| matches!(error.code(), "LATE" | "READONLY"))
        };
        Ok(replies.into_iter().map(|reply| Some(reply).filter(is_final)).collect())
    }
}
