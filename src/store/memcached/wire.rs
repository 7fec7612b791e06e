//! A connection to one server, and the three commands of memcached's text protocol that are needed.
//!
//! Each call has a deadline, whatever the server does. A connection that was cut off in the middle of an
//! answer is [`ConnectionFailure::Broken`], and so is one whose answer isn't understood: what comes next on it
//! could be taken for something else.
//!
//! Why no client library: those that were read connect without a time limit or can't be told one a
//! call. And the newer `ms` command, which they prefer, drops the item that is there if the new one is
//! too large for the server, whatever its mode: a record in progress would vanish. `add` and `cas` leave
//! it. (`ms` could tell the number of the version that it wrote; `gets`, sent with the `add`, does too.)

use std::collections::HashMap;
use std::fmt::Arguments;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Instant;

use super::wall::{ServerClock, Time};
use crate::error::{Error, ErrorKind};
use crate::platform::clock::{self, Moment};
use crate::store::pool::{ConnectionFailure, Lent};
use crate::store::stream::{Stream, Tls};

/// More than memcached takes as an item under any setting.
const LARGEST: usize = 1 << 30;
/// More than any line of an answer has.
const LONGEST_LINE: u64 = 2048;

/// The oldest version that the tests were run with.
const OLDEST: [u32; 3] = [1, 4, 15];
/// Since then, a lease can be renewed while the memory is full and nothing may be evicted.
const RENEWS_WHEN_FULL: [u32; 3] = [1, 6, 13];

pub(super) struct MemcachedConnection {
    server: Box<str>,
    line: BufReader<Stream>,
    /// The last command that was sent, and the last line that was read: room for the next.
    command: Vec<u8>,
    answer: Vec<u8>,
    /// From when on it has surely been to one and the same process.
    pub opened: Moment,
    clock: ServerClock,
    room: Option<i64>,
}

/// What is stored under a key, and the number of that version.
pub(super) struct FoundItem {
    pub value: Vec<u8>,
    pub cas: u64,
}

impl Lent for MemcachedConnection {
    fn room(&self) -> Option<i64> {
        self.room
    }
}

impl MemcachedConnection {
    /// Connects to `server`, a host and a port.
    ///
    /// # Errors
    /// Also if several servers may have that name, unless `several` addresses are known to be one's: a record is on one of them, and
    /// others would look for it elsewhere.
    pub fn open(
        server: &str,
        several: bool,
        tls: Option<&Tls>,
        deadline: Instant,
    ) -> Result<Self, Error> {
        let (host, port) = server.rsplit_once(':').unwrap_or((server, ""));
        let (host, port) = (host.trim_matches(['[', ']']), port.parse().unwrap_or_default());
        let found = (host, port).to_socket_addrs().map_err(|error| failed(server, error))?;
        let found: Vec<SocketAddr> = found.collect();
        if !several && may_be_several(&found) {
            let all: Vec<_> = found.iter().map(ToString::to_string).collect();
            return Err(Error::store(format!(
                "the name {host} has several addresses, and if each is another memcached, two callers could lead one key; name \
                 the servers in the URL, in all processes the same: memcached://{}. If all lead to one server, add \
                 ?several-addresses=allow",
                all.join(",")
            )));
        }
        let stream = Stream::connect(host, &found[..], tls, deadline);
        let stream = stream.map_err(|error| failed(server, error))?;
        let (line, opened) = (BufReader::new(stream), clock::now());
        let (command, answer) = Default::default();
        let clock = ServerClock::new(None);
        let mut this =
            Self { server: server.into(), line, command, answer, opened, clock, room: None };
        this.read_stats()?;
        Ok(this)
    }

    /// Asks what time it is there, and how many more connections the server takes.
    fn read_stats(&mut self) -> Result<(), ConnectionFailure> {
        self.send(format_args!("stats\r\n"), &[], format_args!(""))?;
        let mut stats = HashMap::new();
        while let Some(stat) = self.read_line()?.strip_prefix("STAT ") {
            let (name, value) = stat.split_once(' ').unwrap_or_default();
            stats.extend(value.parse::<u32>().ok().map(|value| (name.to_owned(), value)));
        }
        if self.answer.ends_with(b"Too many open connections") {
            let text = format!(
                "memcached at {} takes no more connections; raise its limit with -c",
                self.server
            );
            return Err(ConnectionFailure::Broken(Error::full(text)));
        }
        self.clock = ServerClock::new(stats.get("time").copied().map(u64::from));
        let count = |name| stats.get(name).copied().map(i64::from);
        // Its limit is one of files. It has more of them for itself than it tells.
        let own = count("reserved_fds").unwrap_or(0) + 16;
        let clients = count("max_connections").zip(count("curr_connections"));
        self.room = clients.map(|(most, used)| most - used - own);
        Ok(())
    }

    /// The time by which this server's records are kept.
    pub fn now(&mut self) -> Result<Time, ConnectionFailure> {
        if self.clock.is_old() {
            self.read_stats()?;
        }
        Ok(self.clock.now())
    }

    /// From now on, until when every call must have ended.
    pub fn end_by(&mut self, deadline: Instant) {
        self.line.get_mut().end_by(deadline);
    }

    /// Refuses a server that can't be used: it is too old, counts no versions, or may be any of several, unless that is known to be one.
    pub fn check(&mut self, several: bool) -> Result<(), ConnectionFailure> {
        self.send(format_args!("version\r\n"), &[], format_args!(""))?;
        let version = self.read_line()?.trim_start_matches("VERSION ").to_owned();
        if is_older(&version, OLDEST) {
            return Err(self.too_old(&version, "", OLDEST));
        }
        self.send(format_args!("stats settings\r\n"), &[], format_args!(""))?;
        let mut refused = None;
        loop {
            match self.read_line()? {
                "STAT cas_enabled no" => refused = Some(self.without_versions()),
                "STAT evictions off" if is_older(&version, RENEWS_WHEN_FULL) => {
                    refused =
                        Some(self.too_old(&version, " and was started with -M", RENEWS_WHEN_FULL));
                }
                line if line.starts_with("STAT ") => {}
                _ => break, // the end; or it has no such command, and its answers will show it
            }
        }
        match refused {
            Some(refused) => Err(refused),
            None if several => Ok(()),
            None => self.check_members(),
        }
    }

    /// The configuration endpoint of Amazon's service is a name for any of the servers. Each of them tells the names of all.
    fn check_members(&mut self) -> Result<(), ConnectionFailure> {
        self.send(format_args!("config get cluster\r\n"), &[], format_args!(""))?;
        let head = self.read_line()?;
        let Some(("CONFIG cluster 0", len)) = head.rsplit_once(' ') else {
            return Ok(()); // it has no such command
        };
        let len = len.parse().unwrap_or(0).min(LARGEST);
        let found = self.read_value(len)?;
        let found = String::from_utf8_lossy(&found);
        let members: Vec<_> = found.split_whitespace().filter_map(member_names).collect();
        let name = &*self.server;
        if members.len() < 2 || members.iter().flatten().any(|known| known == name) {
            return Ok(());
        }
        let all: Vec<_> = members.iter().map(|[by_host, _]| by_host.as_str()).collect();
        Err(ConnectionFailure::Refused(Error::store(format!(
            "{name} is none of the names of these {} servers. If it leads to any of them, two callers could lead one key: name the \
             servers in the URL, memcached://{}. If it always leads to the same one, as a tunnel does, add ?several-addresses=allow",
            members.len(),
            all.join(",")
        ))))
    }

    pub fn get(&mut self, key: &str) -> Result<Option<FoundItem>, ConnectionFailure> {
        self.send(format_args!("gets {key}\r\n"), &[], format_args!(""))?;
        self.read_found(key)
    }

    /// Writes over what was found, if that is still there; or where nothing was, if still nothing is.
    ///
    /// Answers whether it was written, and what is there now: the latter not where it was written over
    /// another. It is one round trip, but for a second one where another isn't there any more.
    ///
    /// # Errors
    /// [`TooLarge`](ErrorKind::TooLarge): nothing has changed.
    pub fn put(
        &mut self,
        key: &str,
        value: &[u8],
        exptime: i32,
        over: Option<&FoundItem>,
    ) -> Result<(bool, Option<FoundItem>), ConnectionFailure> {
        let len = value.len();
        if len > LARGEST {
            return Err(ConnectionFailure::Refused(self.too_large(len)));
        }
        if let Some(FoundItem { cas, .. }) = over {
            let command = format_args!("cas {key} 0 {exptime} {len} {cas}\r\n");
            self.send(command, value, format_args!("\r\n"))?;
            return if self.read_put(len)? {
                Ok((true, None))
            } else {
                Ok((false, self.get(key)?))
            };
        }
        let add = format_args!("add {key} 0 {exptime} {len}\r\n");
        self.send(add, value, format_args!("\r\ngets {key}\r\n"))?;
        let added = match self.read_put(len) {
            Err(ConnectionFailure::Broken(error)) => return Err(ConnectionFailure::Broken(error)),
            added => added,
        };
        match self.read_found(key)? {
            None => Ok((added?, None)),
            // Refused for want of room: what is there has it.
            found => Ok((added.unwrap_or(false), found)),
        }
    }

    /// Gives what was found the number of a new version, and lets it last from now on: in place, so that a full server
    /// does it, too. Answers whether that was still there.
    pub fn renew(
        &mut self,
        key: &str,
        exptime: i32,
        found: &FoundItem,
    ) -> Result<bool, ConnectionFailure> {
        let command = format_args!("md {key} I T{exptime} C{}\r\n", found.cas);
        self.send(command, &[], format_args!(""))?;
        match self.read_line()? {
            "HD" => Ok(true),
            "EX" | "NF" => Ok(false),
            _ => Err(self.refused()),
        }
    }

    fn read_found(&mut self, key: &str) -> Result<Option<FoundItem>, ConnectionFailure> {
        let Some((len, cas)) = self.read_head(key)? else { return Ok(None) };
        let value = self.read_value(len)?;
        if cas == 0 {
            return Err(self.without_versions());
        }
        Ok(Some(FoundItem { value, cas }))
    }

    /// What was announced to be so long, and the end of the answer.
    fn read_value(&mut self, len: usize) -> Result<Vec<u8>, ConnectionFailure> {
        let end = len + b"\r\nEND\r\n".len();
        // Past some kilobytes it grows with what comes, not with what was announced.
        let mut value = Vec::with_capacity(end.min(8192) + 1);
        match self.line.by_ref().take(end as u64).read_to_end(&mut value) {
            Ok(read) if read == end && value.ends_with(b"\r\nEND\r\n") => {}
            Ok(_) => return Err(self.broken(io::ErrorKind::UnexpectedEof.into())),
            Err(error) => return Err(self.broken(error)),
        }
        value.truncate(len);
        Ok(value)
    }

    fn too_old(&self, version: &str, and: &str, least: [u32; 3]) -> ConnectionFailure {
        let least = least.map(|number| number.to_string()).join(".");
        ConnectionFailure::Refused(Error::store(format!(
            "memcached at {} has version {version}{and}; use {least} or newer",
            self.server
        )))
    }

    fn without_versions(&self) -> ConnectionFailure {
        ConnectionFailure::Refused(Error::store(format!(
            "memcached at {} was started with -C, so two callers could lead one key; start it without -C",
            self.server
        )))
    }

    /// How long the value is that follows, and the number of its version.
    fn read_head(&mut self, key: &str) -> Result<Option<(usize, u64)>, ConnectionFailure> {
        let line = self.read_line()?;
        if line == "END" {
            return Ok(None);
        }
        let words = line.strip_prefix("VALUE ").and_then(|rest| rest.strip_prefix(key));
        let mut words = words.unwrap_or_default().split(' ');
        let found = match (words.next(), words.next(), words.next(), words.next(), words.next()) {
            // Before the flags there is nothing but a space, or it is another key.
            (Some(""), Some(_flags), Some(len), Some(cas), None) => {
                len.parse().ok().zip(cas.parse().ok())
            }
            _ => None,
        };
        match found.filter(|(len, _)| *len <= LARGEST) {
            Some(found) => Ok(Some(found)),
            None => Err(self.refused()),
        }
    }

    fn read_put(&mut self, len: usize) -> Result<bool, ConnectionFailure> {
        match self.read_line()? {
            "STORED" => Ok(true),
            "NOT_STORED" | "EXISTS" | "NOT_FOUND" => Ok(false),
            error if error.starts_with("SERVER_ERROR object too large") => {
                Err(ConnectionFailure::Refused(self.too_large(len)))
            }
            _ => Err(self.refused()),
        }
    }

    fn send(
        &mut self,
        begin: Arguments<'_>,
        value: &[u8],
        end: Arguments<'_>,
    ) -> Result<(), ConnectionFailure> {
        let (command, stream) = (&mut self.command, self.line.get_mut());
        command.clear();
        // A copy of what is short costs less than a packet more.
        let sent = command.write_fmt(begin).and_then(|()| {
            if value.len() > 65_536 {
                stream.write_all(command)?;
                stream.write_all(value)?;
                command.clear();
            } else {
                command.extend_from_slice(value);
            }
            command.write_fmt(end)?;
            stream.write_all(command)
        });
        sent.map_err(|error| self.broken(error))
    }

    /// A line of an answer, without its end. Of what isn't text nothing is understood anyway.
    fn read_line(&mut self) -> Result<&str, ConnectionFailure> {
        self.answer.clear();
        let read = self.line.by_ref().take(LONGEST_LINE).read_until(b'\n', &mut self.answer);
        match read {
            Ok(_) if self.answer.ends_with(b"\r\n") => {
                self.answer.truncate(self.answer.len() - 2);
                Ok(str::from_utf8(&self.answer).unwrap_or_default())
            }
            Ok(_) => Err(self.broken(io::ErrorKind::UnexpectedEof.into())),
            Err(error) => Err(self.broken(error)),
        }
    }

    /// What the server says instead of an answer. The connection isn't used any more but where the
    /// server has read all that it was sent.
    fn refused(&self) -> ConnectionFailure {
        let line = String::from_utf8_lossy(&self.answer);
        let error = Error::store(format!("memcached at {} answered: {line}", self.server));
        if line.starts_with("SERVER_ERROR ") {
            ConnectionFailure::Refused(error)
        } else {
            ConnectionFailure::Broken(error)
        }
    }

    fn broken(&self, error: io::Error) -> ConnectionFailure {
        let ended = error.kind() != io::ErrorKind::TimedOut;
        if ended && self.line.get_ref().may_want_tls() {
            return ConnectionFailure::Broken(Error::away(format!(
                "memcached at {} closed the connection without an answer; check whether it is running. If it has TLS on that port, \
                 begin the URL with memcacheds://",
                self.server
            )).with_source(error));
        }
        ConnectionFailure::Broken(failed(&self.server, error))
    }

    fn too_large(&self, len: usize) -> Error {
        let detail = format!(
            "the record has {len} bytes, which is more than memcached at {} accepts; raise its limit with -I",
            self.server
        );
        Error::new(ErrorKind::TooLarge, detail)
    }
}

/// What a URL may call the server that others describe as `HOST|ADDRESS|PORT`.
fn member_names(text: &str) -> Option<[String; 2]> {
    let mut parts = text.split('|');
    let (host, address, port) = (parts.next()?, parts.next()?, parts.next()?);
    Some([host, address].map(|name| format!("{name}:{port}")))
}

/// Whether these addresses of a name may be those of several servers. One server may have an address of each family.
fn may_be_several(found: &[SocketAddr]) -> bool {
    let differ = |ours: &dyn Fn(&&SocketAddr) -> bool| {
        let mut ours = found.iter().filter(ours);
        ours.next().is_some_and(|first| ours.any(|other| other != first))
    };
    differ(&|address| address.is_ipv4()) || differ(&|address| address.is_ipv6())
}

/// What isn't memcached's own may count in another way.
fn is_older(version: &str, than: [u32; 3]) -> bool {
    let numbers: Vec<u32> = version.split('.').map_while(|part| part.parse().ok()).collect();
    numbers.len() == 3 && *numbers < than[..]
}

fn failed(server: &str, error: io::Error) -> Error {
    let detail = match error.kind() {
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => {
            format!("memcached at {server} didn't answer in time; check whether it is running")
        }
        io::ErrorKind::UnexpectedEof => {
            format!("memcached at {server} closed the connection; try again")
        }
        io::ErrorKind::ConnectionRefused => {
            format!("memcached at {server} can't be reached: {error}; check whether it is running")
        }
        io::ErrorKind::Unsupported => {
            return Error::store(format!("memcached at {server} can't be used: {error}"))
                .with_source(error);
        }
        _ => format!("memcached at {server}: {error}"),
    };
    Error::away(detail).with_source(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_stand_for_several_servers() {
        for (found, expected) in [
            (&["10.0.0.1:1"][..], false),
            (&["10.0.0.1:1", "10.0.0.1:1"], false),
            (&["[::1]:1", "127.0.0.1:1"], false),
            (&["10.0.0.1:1", "10.0.0.2:1"], true),
            (&["10.0.0.1:1", "[fd00::1]:1", "[fd00::2]:1"], true),
        ] {
            let found: Vec<SocketAddr> =
                found.iter().map(|address| address.parse().expect("an address")).collect();
            assert_eq!(may_be_several(&found), expected, "{found:?}");
        }
    }
}
