//! A descriptor that wakes an event loop.
//!
//! The descriptor is readable from a call of `notify` until a call of `drain`, or until the event
//! loop reads from it. No method blocks.

pub(crate) use system::Notifier;

#[cfg(unix)]
#[allow(unsafe_code)] // The standard library cannot poll a pipe or make it non-blocking.
mod system {
    use std::ffi::c_int;
    use std::io::{self, PipeReader, PipeWriter, Read, Write};
    use std::os::fd::AsRawFd;

    pub(crate) struct Notifier {
        reader: PipeReader,
        writer: PipeWriter,
    }

    impl Notifier {
        /// Whether the descriptor is always readable by the time that `notify` returns.
        pub(crate) const IS_SYNCHRONOUS: bool = true;

        pub(crate) fn new() -> io::Result<Self> {
            let (reader, writer) = io::pipe()?;
            // SAFETY: `reader` owns the descriptor, so it is open.
            if unsafe { libc::fcntl(reader.as_raw_fd(), libc::F_SETFL, libc::O_NONBLOCK) } == -1 {
                return Err(io::Error::last_os_error());
            }
            Ok(Self { reader, writer })
        }

        pub(crate) fn notify(&self) -> io::Result<()> {
            (&self.writer).write_all(&[1])
        }

        pub(crate) fn drain(&self) {
            // If the read fails, the event loop has already consumed the byte.
            let _ = (&self.reader).read(&mut [0; 8]);
        }

        pub(crate) fn is_readable(&self) -> bool {
            let mut entry = libc::pollfd { fd: self.fd(), events: libc::POLLIN, revents: 0 };
            // SAFETY: The array is one local entry, whose descriptor `self` keeps open.
            unsafe { libc::poll(&raw mut entry, 1, 0) == 1 }
        }

        pub(crate) fn fd(&self) -> c_int {
            self.reader.as_raw_fd()
        }
    }
}

#[cfg(windows)]
mod system {
    use std::ffi::c_int;
    use std::io;
    use std::net::{Ipv4Addr, UdpSocket};
    use std::os::windows::io::AsRawSocket;

    /// `select`, `WSAPoll` and libuv can watch only sockets. This socket is connected to itself, so
    /// it rejects the datagrams of other programs.
    pub(crate) struct Notifier {
        socket: UdpSocket,
        fd: c_int,
    }

    impl Notifier {
        /// The network stack may deliver a datagram after `send` has returned.
        pub(crate) const IS_SYNCHRONOUS: bool = false;

        pub(crate) fn new() -> io::Result<Self> {
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
            socket.connect(socket.local_addr()?)?;
            socket.set_nonblocking(true)?;
            // A socket is a kernel handle, and those have at most 32 significant bits.
            let fd = c_int::try_from(socket.as_raw_socket()).map_err(io::Error::other)?;
            Ok(Self { socket, fd })
        }

        pub(crate) fn notify(&self) -> io::Result<()> {
            self.socket.send(&[1]).map(drop)
        }

        pub(crate) fn drain(&self) {
            while self.socket.recv(&mut [0; 8]).is_ok() {}
        }

        pub(crate) fn is_readable(&self) -> bool {
            self.socket.peek(&mut [0; 8]).is_ok()
        }

        pub(crate) fn fd(&self) -> c_int {
            self.fd
        }
    }
}
