//! Which hosts are one service. A retry may come by another spelling, an alias, or the address of another machine.

use std::net::IpAddr;

use crate::http::rules::Rules;

/// What is longer is no name that DNS has.
pub(crate) const MAX_HOST_LEN: usize = 253;

impl Rules {
    pub fn alias(&mut self, hosts: impl IntoIterator<Item: AsRef<str>>) {
        let name = |host: &[u8]| host.strip_prefix(b"www.").unwrap_or(host).to_vec();
        self.aliases.extend(hosts.into_iter().map(|it| name(&bare(it.as_ref().as_bytes()))));
    }

    /// One name for all hosts of a service. It is empty if the host doesn't count: an address names a machine, and a retry may
    /// come to another one.
    pub fn service_of(&self, host: &[u8]) -> Vec<u8> {
        let host = bare(host);
        let host = host.strip_prefix(b"www.").unwrap_or(&host);
        if is_machine(host) || self.aliases.iter().any(|alias| alias == b"*") {
            return Vec::new();
        }
        let alias = self.aliases.first().filter(|_| self.aliases.iter().any(|it| it == host));
        alias.map_or(host, Vec::as_slice).to_vec()
    }
}

fn is_machine(host: &[u8]) -> bool {
    let Ok(host) = str::from_utf8(host) else { return false };
    let name = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = if host.parse::<IpAddr>().is_ok() { host } else { name.map_or(host, |it| it.0) };
    name == "localhost" || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// A host in lower case, without what needn't be said: the usual port, and the dot at the end.
pub(crate) fn bare(host: &[u8]) -> Vec<u8> {
    let host = first(host);
    let host = &host[..host.len().min(MAX_HOST_LEN)];
    let name = host.strip_suffix(b":443").or(host.strip_suffix(b":80")).unwrap_or(host);
    name.strip_suffix(b".").unwrap_or(name).to_vec()
}

/// Each proxy on the way may have added its own; the first one was written by the client.
pub(super) fn first(forwarded: &[u8]) -> Vec<u8> {
    let first = forwarded.split(|&byte| byte == b',').next().unwrap_or_default();
    first.trim_ascii().to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_are_one_service() {
        let mut rules = Rules::default();
        assert_ne!(rules.service_of(b"shop.example"), rules.service_of(b"shop.example.org"));
        rules.alias(["www.Shop.example", "shop.example.org:443"]);
        assert_eq!(rules.service_of(b"shop.example"), rules.service_of(b"www.shop.example.org"));
        assert_eq!(rules.service_of(b"bakery.example"), b"bakery.example");
        for machine in ["10.0.0.7", "10.0.0.8:8080", "[::1]:8080", "[::1]", "localhost:3000", ""] {
            assert_eq!(rules.service_of(machine.as_bytes()), b"", "{machine}");
        }
        rules.alias(["*"]);
        assert_eq!(rules.service_of(b"bakery.example"), b"");
    }
}
