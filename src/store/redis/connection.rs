//! One connection to one server: commands go out, replies come back, and nothing lasts past its
//! deadline.
//!
//! The crate's own connection has a time-out for each read; a server that stops in the middle of a
//! reply, or trickles, would be given it again and again. So the crate packs and parses, and the
//! socket is ours.
//!
//! After an error nobody knows what is on its way: the connection is of no use any more.

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::time::{Duration, Instant};

use redis::{Cmd, InfoDict, Parser, RedisConnectionInfo, RedisResult, ServerError, Value};

use super::url::{RedisSettings, Topology};
use super::wire;
use crate::error::Error;
use crate::store::hosts::Address;
use crate::store::pool::Lent;
use crate::store::stream::Stream;

/// A value, or that the server refused.
pub(super) type RedisReply = Result<Value, ServerError>;

pub(super) struct RedisConnection {
    stream: BufReader<Stream>,
    /// Has what of a reply came before a deadline: the rest may be waited for later.
    parser: Parser,
    /// The server's clock in microseconds since 1970, and when it had been read.
    clock: Option<(Instant, u64)>,
    room: Option<i64>,
}

/// The digits at the end of a command that counts for a while only: until when, by the server's clock.
pub(super) const TILL: &[u8; 16] = b"9999999999999999";

/// How long a look at the server's clock is relied on: no two clocks are equally fast.
const CLOCK_FOR: Duration = Duration::from_secs(600);

impl Lent for RedisConnection {
    fn room(&self) -> Option<i64> {
        self.room
    }
}

impl RedisConnection {
    /// Connects, logs in, and looks at whom it has before it.
    pub(super) fn open(
        address: &Address,
        settings: &RedisSettings,
        deadline: Instant,
    ) -> Result<Self, Error> {
        let mut this = Self::connect(address, settings, deadline)?;
        this.log_in(address, &settings.login, deadline)?;
        let database = settings.login.db();
        if database != 0 {
            this.ask(address, redis::cmd("SELECT").arg(database), deadline)?
                .map_err(|refusal| no_database(address, settings, &refusal))?;
        }
        match this.ask(address, &redis::cmd("INFO"), deadline)? {
            Ok(info) => this.room = check(address, settings, &info)?,
            // Some services forbid it; then there is nothing to check by.
            Err(refusal) if refusal.code() == "NOPERM" || is_unknown(&refusal) => {}
            Err(refusal) => return Err(refused(address, &refusal)),
        }
        Ok(this)
    }

    /// Only connects.
    pub(super) fn connect(
        address: &Address,
        settings: &RedisSettings,
        deadline: Instant,
    ) -> Result<Self, Error> {
        let tls = settings.tls.as_ref();
        let stream = Stream::connect(&address.host, (&*address.host, address.port), tls, deadline);
        let stream = stream.map_err(|error| match error.kind() {
            ErrorKind::Unsupported => {
                Error::store(format!("Redis at {address} can't be used: {error}"))
                    .with_source(error)
            }
            _ => Error::away(format!("Redis at {address} can't be reached: {error}"))
                .with_source(error),
        })?;
        Ok(Self { stream: BufReader::new(stream), parser: Parser::new(), clock: None, room: None })
    }

    /// As whom the URL says, if it says so.
    pub(super) fn log_in(
        &mut self,
        address: &Address,
        login: &RedisConnectionInfo,
        deadline: Instant,
    ) -> Result<(), Error> {
        let Some(password) = login.password() else { return Ok(()) };
        let mut auth = redis::cmd("AUTH");
        if let Some(user) = login.username() {
            auth.arg(user);
        }
        // Only the code: a server that doesn't know AUTH quotes what it was sent.
        let answer = self.ask(address, auth.arg(password), deadline)?;
        answer.map(|_| ()).map_err(|refusal| {
            let code = refusal.code();
            Error::store(format!(
                "Redis at {address} refused the login ({code}); check user and password in the URL"
            ))
        })
    }

    /// Sends a command and waits for its reply. Without one, the error says what may help.
    pub(super) fn ask(
        &mut self,
        address: &Address,
        command: &Cmd,
        deadline: Instant,
    ) -> Result<RedisReply, Error> {
        let reply = self.call(&command.get_packed_command(), deadline).map_err(|error| {
            if self.stream.get_mut().is_refused() {
                return Error::store(format!("Redis at {address} can't be used: {error}")).with_source(error);
            }
            if error.is_connection_dropped() && self.stream.get_ref().may_want_tls() {
                // A container's port may be open before the server is there.
                return Error::away(format!(
                    "Redis at {address} closed the connection without an answer; check whether it is running. If it has TLS on that \
                     port, begin the URL with rediss://, rediss-cluster:// or rediss+sentinel://"
                )).with_source(error);
            }
            lost(address, &error)
        })?;
        match reply {
            // A full server says so at once, whatever it is asked.
            Err(refusal)
                if refusal.details().is_some_and(|it| it.starts_with("max number of clients")) =>
            {
                Err(Error::full(format!(
                    "Redis at {address} takes no more connections; raise maxclients there"
                )))
            }
            reply => Ok(reply),
        }
    }

    /// From now on it is silent until there is news.
    pub(super) fn listen(&mut self) {
        self.stream.get_mut().may_be_silent(true);
    }

    /// The same command with the time in it at which this side gives it up. A copy that the network, a pooler or the server itself
    /// holds back for longer changes nothing.
    pub(super) fn stamped(&mut self, command: &[u8], deadline: Instant) -> RedisResult<Vec<u8>> {
        let clock = self.clock.filter(|(read, _)| read.elapsed() < CLOCK_FOR);
        let (read, micros) = match clock {
            Some(clock) => clock,
            None => self.read_clock(deadline)?,
        };
        let stream = self.stream.get_mut();
        stream.end_by(deadline);
        let ahead = stream.given_up_at().saturating_duration_since(read).as_micros();
        let till = u128::from(micros).saturating_add(ahead).min(9_999_999_999_999_999);
        let mut stamped = command.to_vec();
        let end = stamped.len() - 2; // of the last argument
        stamped[end - TILL.len()..end].copy_from_slice(format!("{till:016}").as_bytes());
        Ok(stamped)
    }

    /// Forgets what it knew of the server's clock: somebody has set it.
    pub(super) fn doubt_clock(&mut self) {
        self.clock = None;
    }

    fn read_clock(&mut self, deadline: Instant) -> RedisResult<(Instant, u64)> {
        let time = self.call(&redis::cmd("TIME").get_packed_command(), deadline)?;
        let (seconds, micros): (u64, u64) = redis::from_redis_value(time?)?;
        // No later than now. So the time that is made of it isn't too late.
        let clock = (Instant::now(), seconds * 1_000_000 + micros);
        self.clock = Some(clock);
        Ok(clock)
    }

    /// Sends a packed command and waits for its reply, while no other is on its way.
    pub(super) fn call(&mut self, command: &[u8], deadline: Instant) -> RedisResult<RedisReply> {
        self.send(command, deadline)?;
        let reply = self.stream.fill_buf()?;
        let (number, len) = (wire::number(reply), reply.len());
        let Some(number) = number else { return self.receive(deadline) };
        self.stream.consume(len);
        Ok(Ok(Value::Int(number)))
    }

    /// Sends packed commands. Each will have its reply, in their order.
    pub(super) fn send(&mut self, packed: &[u8], deadline: Instant) -> RedisResult<()> {
        let stream = self.stream.get_mut();
        stream.end_by(deadline);
        Ok(stream.write_all(packed)?)
    }

    /// Waits for a reply that the server sends once something has happened.
    pub(super) fn receive_silently(&mut self, deadline: Instant) -> RedisResult<RedisReply> {
        self.stream.get_mut().may_be_silent(true);
        let reply = self.receive(deadline);
        self.stream.get_mut().may_be_silent(false);
        reply
    }

    /// Waits for the next reply.
    pub(super) fn receive(&mut self, deadline: Instant) -> RedisResult<RedisReply> {
        self.stream.get_mut().end_by(deadline);
        match self.parser.parse_value(&mut self.stream)? {
            Value::ServerError(refusal) => Ok(Err(refusal)),
            value => Ok(Ok(value)),
        }
    }
}

/// The server's word on itself: whether records are safe with it. Returns how many more connections it takes, if it tells.
fn check(address: &Address, settings: &RedisSettings, info: &Value) -> Result<Option<i64>, Error> {
    let info: InfoDict = redis::from_redis_value_ref(info).map_err(|_| {
        Error::store(format!("the server at {address} isn't Redis; check the address in the URL"))
    })?;
    let text = |name| info.get::<String>(name).unwrap_or_default();
    let no = |why: String| Err(Error::store(format!("Redis at {address} {why}")));

    let version = text("redis_version");
    let major = version.split('.').next().and_then(|major| major.parse::<u32>().ok());
    if major.is_some_and(|major| major < 6) {
        return no(format!("has version {version}; use version 6 or newer"));
    }
    if text("arch_bits") == "32" {
        return no("is a 32-bit build, which can't store 64-bit numbers; use a 64-bit build".into());
    }
    if ["redis_mode", "server_mode"].map(text).contains(&"sentinel".into()) {
        return no(
            "is a sentinel; begin the URL with redis+sentinel://, or name the server itself".into(),
        );
    }
    match &*text("role") {
        "slave" if settings.topology != Topology::Cluster => {
            return no("is a replica; give the address of its primary, or of its sentinels".into());
        }
        "active-replica" if !settings.allow_active_replica => {
            return no("is an active replica of another KeyDB, so two callers could lead one key, one on each server. \
                       Have all processes use this server, then add ?active-replica=allow"
                .into());
        }
        _ => {}
    }
    let clients = info.get::<i64>("maxclients").zip(info.get::<i64>("connected_clients"));
    let room = clients.map(|(most, used)| most.saturating_sub(used));
    let policy = text("maxmemory_policy");
    let unlimited = info.get::<u64>("maxmemory") == Some(0);
    if unlimited || policy == "noeviction" || settings.allow_eviction {
        return Ok(room);
    }
    if !policy.is_empty() {
        return no(format!(
            "has maxmemory-policy {policy}, so it drops records when its memory is full, and their work runs again. \
             Set the policy to noeviction, or accept this with ?eviction=allow"
        ));
    }
    // What tells nothing of its memory at all is no Redis Enterprise.
    if !text("used_memory").is_empty() {
        return no("doesn't report its maxmemory-policy. Redis Enterprise drops records when its memory is full, unless the \
                   database's eviction policy is `noeviction`. Check that policy, then add ?eviction=allow"
            .into());
    }
    Ok(room)
}

/// The connection is lost; or no answer came in time, which costs the connection too.
pub(super) fn lost(address: &Address, error: &redis::RedisError) -> Error {
    if error.is_timeout() {
        Error::away(format!(
            "Redis at {address} didn't answer in time; check whether it is running, and try again"
        ))
        .with_source(error.clone())
    } else if error.is_io_error() {
        Error::away(format!("the connection to Redis at {address} was lost: {error}; try again"))
            .with_source(error.clone())
    } else {
        // The parser's error is omitted, even as the source, because it quotes the data it read.
        Error::store(format!(
            "the server at {address} doesn't answer like Redis; check the address in the URL"
        ))
    }
}

/// The server said no, and not because of a record.
pub(super) fn refused(address: &Address, refusal: &ServerError) -> Error {
    let advice = match refusal.code() {
        "OOM" => "; its memory is full, so raise maxmemory",
        "NOAUTH" => "; write user and password in the URL",
        "NOPERM" => "; docs/stores.md lists the rights that its user needs",
        "READONLY" => "; it is a replica, so give the address of its primary",
        "MOVED" | "ASK" => "; it is part of a cluster, so begin the URL with redis-cluster://",
        "CLUSTERDOWN" | "MASTERDOWN" | "LOADING" | "TRYAGAIN" => "; try again in a moment",
        _ => "",
    };
    let (code, details) = (refusal.code(), refusal.details().unwrap_or_default());
    Error::store(format!("Redis at {address} refused: {code} {details}{advice}"))
        .with_source(redis::RedisError::from(refusal.clone()))
}

fn no_database(address: &Address, settings: &RedisSettings, refusal: &ServerError) -> Error {
    if settings.topology != Topology::Cluster {
        return refused(address, refusal);
    }
    Error::store(format!(
        "the cluster with {address} has no database {}: {}; Redis has only database 0 there, and Valkey 9 as many as its \
         cluster-databases says",
        settings.login.db(),
        refusal.details().unwrap_or_default()
    ))
}

fn is_unknown(refusal: &ServerError) -> bool {
    refusal.details().is_some_and(|details| details.starts_with("unknown command"))
}
