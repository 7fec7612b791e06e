//! Maps hosts to services. A retry must find its record even if it spells the host differently,
//! uses an alias, or is sent to another machine's address.

use std::net::IpAddr;

use crate::header_fields::list;
use crate::http::rules::Rules;

/// Maximum length of a DNS name.
pub(crate) const MAX_HOST_LEN: usize = 253;

impl Rules {
    pub fn alias(&mut self, hosts: impl IntoIterator<Item: AsRef<str>>) {
        let name = |host: &[u8]| host.strip_prefix(b"www.").unwrap_or(host).to_vec();
        self.aliases.extend(hosts.into_iter().map(|it| name(&normalize(it.as_ref().as_bytes()))));
    }

    /// Returns the name that all hosts of a service share. It is empty if the host is ignored. An
    /// IP address is ignored, because a retry may reach another machine.
    pub fn service_of(&self, host: &[u8]) -> Vec<u8> {
        let host = normalize(host);
        let host = host.strip_prefix(b"www.").unwrap_or(&host);
        if is_address(host) || self.aliases.iter().any(|alias| alias == b"*") {
            return Vec::new();
        }
        let alias = self.aliases.first().filter(|_| self.aliases.iter().any(|it| it == host));
        alias.map_or(host, Vec::as_slice).to_vec()
    }
}

fn is_address(host: &[u8]) -> bool {
    let Ok(host) = str::from_utf8(host) else { return false };
    let name = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = if host.parse::<IpAddr>().is_ok() { host } else { name.map_or(host, |it| it.0) };
    name == "localhost" || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// Returns a host in lower case, without a default port or trailing dot.
pub(crate) fn normalize(host: &[u8]) -> Vec<u8> {
    let host = first_entry(host);
    let host = &host[..host.len().min(MAX_HOST_LEN)];
    let name = host.strip_suffix(b":443").or(host.strip_suffix(b":80")).unwrap_or(host);
    name.strip_suffix(b".").unwrap_or(name).to_vec()
}

/// Returns the first entry of a forwarded header, in lower case. That entry describes the client's
/// request, and each proxy appends an entry of its own.
pub(super) fn first_entry(forwarded: &[u8]) -> Vec<u8> {
    list::first_value(forwarded).to_ascii_lowercase()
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
