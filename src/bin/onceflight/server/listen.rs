//! Binds a listening socket for each core, all to the same address. The kernel distributes the
//! connections among the sockets.

use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};

use listenfd::ListenFd;
use socket2::{Domain, Protocol, Socket, Type};

use crate::command::CommandError;

/// The kernel caps this at its own maximum.
const BACKLOG: i32 = i32::MAX;

/// Returns `count` handles to the socket from systemd's socket activation, if there is one. That
/// socket stays open across a restart, so no client is refused.
pub fn inherited(count: usize) -> Result<Option<Vec<TcpListener>>, CommandError> {
    let mut sockets = ListenFd::from_env();
    if sockets.len() > 1 {
        let why =
            "systemd passed several sockets; use only one `ListenStream=` in onceflight.socket";
        return Err(CommandError::Usage(why.into()));
    }
    let Some(first) = sockets.take_tcp_listener(0)? else { return Ok(None) };
    first.set_nonblocking(true)?;
    let others: Vec<_> = (1..count).map(|_| first.try_clone()).collect();
    Ok(Some(others.into_iter().chain([Ok(first)]).collect::<io::Result<_>>()?))
}

/// Binds `count` sockets. An address such as `:8080` means all interfaces. That address is bound as
/// `[::]`, or as `0.0.0.0` if IPv6 is unavailable.
pub fn listen(address: &str, count: usize) -> Result<Vec<TcpListener>, CommandError> {
    let bound = if address.starts_with(':') {
        bind(&format!("[::]{address}"), count)
            .or_else(|_| bind(&format!("0.0.0.0{address}"), count))
    } else {
        bind(address, count)
    };
    bound.map_err(|error| unusable(address, &error))
}

/// Validates an address without binding it, since a running proxy may be using it.
pub fn check_address(address: &str) -> Result<(), CommandError> {
    let host = if address.starts_with(':') { "0.0.0.0" } else { "" };
    format!("{host}{address}").to_socket_addrs().map(drop).map_err(|it| unusable(address, &it))
}

fn unusable(address: &str, error: &io::Error) -> CommandError {
    match error.kind() {
        io::ErrorKind::InvalidInput => CommandError::Usage(format!(
            "{address:?} isn't an address such as 127.0.0.1:8080 or :8080"
        )),
        _ => CommandError::Run(format!("{address}: {error}").into()),
    }
}

fn bind(address: &str, count: usize) -> io::Result<Vec<TcpListener>> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    for address in address.to_socket_addrs()? {
        match bind_all(address, count) {
            Ok(listeners) => return Ok(listeners),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// The first socket is bound without `SO_REUSEPORT`, so that binding fails if another program uses
/// the address.
fn bind_all(address: SocketAddr, count: usize) -> io::Result<Vec<TcpListener>> {
    let socket = |address: SocketAddr, shares: bool| {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(shares)?;
        socket.bind(&address.into())?;
        socket.set_reuse_port(true)?;
        socket.set_nonblocking(true)?;
        Ok::<_, io::Error>(socket)
    };
    let first = socket(address, false)?;
    let address = first.local_addr()?.as_socket().unwrap_or(address);
    let mut sockets = vec![first];
    for _ in 1..count {
        sockets.push(socket(address, true)?);
    }
    sockets.into_iter().map(|socket| socket.listen(BACKLOG).map(|()| socket.into())).collect()
}
