//! Decides which servers must be verified by default, and reports those that can't be trusted.
//!
//! An untrusted server is a mistake in the configuration when a store is opened, so that no caller
//! treats it as an outage and works without the store. Afterwards it is a store failure, because a
//! table has to keep retrying the writes of its leaders.

use std::error::Error as StdError;
#[cfg(any(feature = "mysql", feature = "postgres"))]
use std::net::{IpAddr, Ipv4Addr};
use std::{fmt, io, iter};

use crate::error::{Error, ErrorKind};

/// Returns whether traffic to `address` may cross the internet. Servers in a private network, such
/// as containers, rarely have a certificate that the system trusts.
#[cfg(any(feature = "mysql", feature = "postgres"))]
pub(in crate::store) fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => !is_local_v4(address),
        IpAddr::V6(address) => {
            !(address.is_loopback()
                || address.is_unspecified()
                || address.is_unique_local()
                || address.is_unicast_link_local())
        }
    }
}

#[cfg(any(feature = "mysql", feature = "postgres"))]
fn is_local_v4(address: Ipv4Addr) -> bool {
    // VPNs and container networks also use 0/8, 100.64/10, 198.18/15 and 240/4, which the internet
    // does not route. Neither does it route 34.118.224/20, the default range of GKE's services.
    matches!(
        address.octets(),
        [0 | 240..=255, ..] | [34, 118, 224..=239, _] | [100, 64..=127, ..] | [198, 18..=19, ..]
    ) || address.is_loopback()
        || address.is_private()
        || address.is_link_local()
}

/// Creates the error for a server that can't prove its identity, or can't encrypt. The store's
/// error must have it as a source.
#[cfg_attr(not(feature = "tls"), allow(dead_code, reason = "only SQL stores negotiate TLS"))]
pub(in crate::store) fn untrusted(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, Untrusted(why.into()))
}

/// Creates the error for a public server whose verification can't be set up.
#[cfg(any(feature = "mysql", feature = "postgres"))]
pub(in crate::store) fn unverifiable(cause: &Error) -> io::Error {
    untrusted(format!(
        "a server at a public address must be verified, unless the URL has an sslmode, but {cause}"
    ))
}

/// Gives the kind [`Invalid`](ErrorKind::Invalid) to the error of an untrusted server, for a store
/// that is being opened. If another host of the URL is unavailable, that one may be the right one.
pub(in crate::store) fn reject_untrusted(error: Error) -> Error {
    let is_untrusted = iter::successors(error.source(), |&cause| cause.source())
        .filter_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref())
        .any(<dyn StdError + Send + Sync>::is::<Untrusted>);
    if !is_untrusted || error.is_unavailable() {
        return error;
    }
    Error::new(ErrorKind::Invalid, error.to_string()).with_source_of(&error)
}

#[derive(Debug)]
struct Untrusted(String);

impl fmt::Display for Untrusted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl StdError for Untrusted {}

#[cfg(all(test, any(feature = "mysql", feature = "postgres")))]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_outside_of_private_networks_are_public() {
        let private = "127.0.0.1 127.8.9.10 0.0.0.0 10.1.2.3 172.16.0.1 172.31.255.254 192.168.1.1
            169.254.1.1 100.64.0.1 100.127.255.254 198.18.0.1 198.19.0.1 240.0.0.1
            0.250.250.254 34.118.224.1 34.118.239.254
            ::1 :: fc00::1 fd12::1 fe80::1 ::ffff:127.0.0.1 ::ffff:10.1.2.3";
        let public = "203.0.113.7 172.15.255.254 172.32.0.1 100.63.255.254 100.128.0.1
            198.17.255.254 198.20.0.1 34.118.223.254 34.118.240.1 2001:db8::1 ::ffff:203.0.113.7";
        for address in private.split_whitespace() {
            assert!(!is_public(address.parse().unwrap()), "{address}");
        }
        for address in public.split_whitespace() {
            assert!(is_public(address.parse().unwrap()), "{address}");
        }
    }
}
