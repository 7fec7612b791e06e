//! Connects to a host by trying each of its addresses in turn. An unresponsive address causes a
//! short delay instead of using up the deadline.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use socket2::{SockRef, TcpKeepalive};

use super::time_left;

/// Connect timeout for the first attempt on each address. Addresses that time out are tried again,
/// and the timeout doubles each time.
const INITIAL_CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
/// Idle time before TCP keepalive probes start. Some firewalls drop a connection after only four
/// idle minutes.
const KEEPALIVE: Duration = Duration::from_secs(60);

pub(super) fn connect(addresses: Vec<SocketAddr>, deadline: Instant) -> io::Result<TcpStream> {
    let socket = connect_any(addresses, deadline)?;
    socket.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE / 6);
    SockRef::from(&socket).set_tcp_keepalive(&keepalive)?;
    Ok(socket)
}

fn connect_any(mut addresses: Vec<SocketAddr>, deadline: Instant) -> io::Result<TcpStream> {
    let mut error = io::Error::new(ErrorKind::NotFound, "the name has no address");
    let mut timeout = INITIAL_CONNECT_TIMEOUT;
    while !addresses.is_empty() {
        let mut timed_out = Vec::new();
        let count = addresses.len();
        for address in addresses {
            let left = time_left(deadline)?;
            let wait = if count == 1 { left } else { left.min(timeout) };
            match TcpStream::connect_timeout(&address, wait) {
                Ok(socket) => return Ok(socket),
                Err(other) => {
                    if other.kind() == ErrorKind::TimedOut {
                        timed_out.push(address);
                    }
                    error = other;
                }
            }
        }
        addresses = timed_out;
        timeout *= 2;
    }
    Err(error)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use socket2::{Domain, Socket, Type};

    use super::*;

    /// Creates a listener with a full backlog, which neither accepts nor refuses connections.
    fn dead() -> (Socket, Vec<TcpStream>, SocketAddr) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).unwrap();
        socket.listen(0).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        let mut full = Vec::new();
        while let Ok(stream) = TcpStream::connect_timeout(&address, INITIAL_CONNECT_TIMEOUT) {
            full.push(stream);
        }
        (socket, full, address)
    }

    #[test]
    fn skips_unresponsive_address() {
        let alive = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let (_socket, _full, dead) = dead();
        let deadline = Instant::now() + Duration::from_secs(60);
        let addresses = vec![dead, alive.local_addr().unwrap()];
        let stream = connect_any(addresses, deadline).unwrap();
        assert_eq!(stream.peer_addr().unwrap(), alive.local_addr().unwrap());
        assert!(Instant::now() + Duration::from_secs(30) < deadline);
    }

    #[test]
    fn times_out_if_all_addresses_are_unresponsive() {
        let (_socket, _full, dead) = dead();
        for addresses in [vec![dead], vec![dead, dead]] {
            let error =
                connect_any(addresses, Instant::now() + INITIAL_CONNECT_TIMEOUT * 2).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::TimedOut);
        }
    }
}
