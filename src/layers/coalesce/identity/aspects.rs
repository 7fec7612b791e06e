//! An *aspect* is a part of a request. Requests that differ only in aspects may still wait for each
//! other, because only the response reveals which aspects it depends on.

use std::ops::{BitAnd, BitOr, BitOrAssign};

use crate::http::request::cookies::is_one_of;

/// A bit set of aspects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Aspects(pub u32);

impl Aspects {
    pub const NONE: Self = Self(0);
    /// The client's preferred media type and language, and whether it accepts gzip. This aspect is
    /// always compared.
    pub const PREFERRED: Self = Self(1);
    /// The whole `Accept` header. The next two are the whole `Accept-Language` and
    /// `Accept-Encoding`.
    pub const TYPES: Self = Self(1 << 1);
    pub const LANGUAGES: Self = Self(1 << 2);
    pub const CODINGS: Self = Self(1 << 3);
    /// The analytics parameters of the query.
    pub const QUERY: Self = Self(1 << 4);
    pub const CONSENT: Self = Self(1 << 5);
    /// The cookies that the operator ignores. They are still an aspect, because an ignored part may
    /// identify the caller.
    pub const IGNORED_COOKIES: Self = Self(1 << 6);
    pub const IGNORED_HEADERS: Self = Self(1 << 7);
    pub const IGNORED_PARAMETERS: Self = Self(1 << 8);
    pub const IGNORED: Self = Self(0b111 << 6);
    /// The headers that gateways add, except those with the client's address.
    pub const ROUTE: Self = Self(1 << 9);
    /// The client's address, by which a server may grant access.
    pub const ADDRESS: Self = Self(1 << 10);
    /// Everything that gateways add.
    pub const GATEWAY: Self = Self(Self::ROUTE.0 | Self::ADDRESS.0);
    /// The headers that browsers add. Each header has its own bit, so that `Vary: User-Agent`
    /// doesn't separate visitors by their `Referer`.
    pub const BROWSER: Self = Self(u32::MAX << FIRST_BROWSER_BIT);
    pub const USER_AGENT: Self = Self(1 << FIRST_BROWSER_BIT);

    /// Returns the aspect of a header that a browser or gateway adds.
    pub fn of_header(name: &str) -> Option<Self> {
        match BROWSERS.iter().position(|(known, _)| is_one_of(name, &[known])) {
            Some(at) => Some(Self(Self::USER_AGENT.0 << at)),
            None if is_one_of(name, &ADDRESSES) => Some(Self::ADDRESS),
            None => is_one_of(name, &GATEWAYS).then_some(Self::ROUTE),
        }
    }

    pub fn is_empty(self) -> bool {
        self == Self::NONE
    }

    pub fn intersects(self, others: Self) -> bool {
        !(self & others).is_empty()
    }

    pub fn without(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }

    /// Returns the aspects' names for the log.
    pub fn names(self) -> String {
        let browsers = (FIRST_BROWSER_BIT..).zip(BROWSERS).map(|(at, it)| (Self(1 << at), it.1));
        let all = NAMES.into_iter().chain(browsers).filter(|(aspect, _)| self.intersects(*aspect));
        all.map(|(_, name)| name).collect::<Vec<_>>().join(", ")
    }
}

impl BitOr for Aspects {
    type Output = Self;

    fn bitor(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }
}

impl BitOrAssign for Aspects {
    fn bitor_assign(&mut self, others: Self) {
        self.0 |= others.0;
    }
}

impl BitAnd for Aspects {
    type Output = Self;

    fn bitand(self, others: Self) -> Self {
        Self(self.0 & others.0)
    }
}

const NAMES: [(Aspects, &str); 11] = [
    (Aspects::PREFERRED, "the preferred type, language or encoding"),
    (Aspects::TYPES, "Accept"),
    (Aspects::LANGUAGES, "Accept-Language"),
    (Aspects::CODINGS, "Accept-Encoding"),
    (Aspects::QUERY, "analytics parameters"),
    (Aspects::CONSENT, "consent cookies"),
    (Aspects::IGNORED_COOKIES, "ignored cookies"),
    (Aspects::IGNORED_HEADERS, "ignored headers"),
    (Aspects::IGNORED_PARAMETERS, "ignored parameters"),
    (Aspects::ROUTE, "gateway headers"),
    (Aspects::ADDRESS, "the client's address"),
];

const FIRST_BROWSER_BIT: u32 = 11;

/// The name patterns of browser headers, and their labels for the log. The first matching pattern
/// applies. There is no pattern `sec-*`, because some gateways name the user in `sec-username`.
const BROWSERS: [(&str, &str); 17] = [
    ("user-agent", "User-Agent"),
    ("referer", "Referer"),
    ("sec-fetch-dest", "Sec-Fetch-Dest"),
    ("sec-fetch-mode", "Sec-Fetch-Mode"),
    ("sec-fetch-site", "Sec-Fetch-Site"),
    ("sec-fetch-*", "Sec-Fetch-*"),
    ("sec-ch-ua-mobile", "Sec-CH-UA-Mobile"),
    ("sec-ch-ua*", "Sec-CH-UA*"),
    ("sec-ch-*", "Sec-CH-*"),
    ("sec-gpc", "Sec-GPC"),
    ("sec-purpose", "Sec-Purpose"),
    ("sec-speculation-tags", "Sec-Speculation-Tags"),
    ("sec-browsing-topics", "Sec-Browsing-Topics"),
    ("purpose", "Purpose"),
    ("dnt", "DNT"),
    ("save-data", "Save-Data"),
    ("upgrade-insecure-requests", "Upgrade-Insecure-Requests"),
];

/// Gateway headers that don't affect a response. All other gateway headers are compared. For
/// example, `cf-access-jwt-assertion` and `x-amzn-oidc-data` name the user, and shops choose prices
/// by `cf-ipcountry`.
const GATEWAYS: [&str; 29] = [
    "via",
    "priority",
    "cdn-loop",
    // These change with every request.
    "traceparent",
    "tracestate",
    "b3",
    "x-b3-*",
    "sentry-trace",
    "uber-trace-id",
    "x-datadog-trace-id",
    "x-datadog-parent-id",
    "x-cloud-trace-context",
    "x-amzn-trace-id",
    "x-amz-cf-id",
    "x-appgw-trace-id",
    "x-arr-log-id",
    "x-azure-ref",
    "x-azure-requestchain*",
    "x-correlation-id",
    "x-request-id",
    "x-request-start",
    "x-queue-start",
    "cf-ray",
    "cf-request-id",
    "akamai-origin-hop",
    "fastly-ff",
    "fly-request-id",
    "x-timer",
    "x-varnish",
];

/// Gateway headers that carry the client's address.
const ADDRESSES: [&str; 13] = [
    "x-forwarded-for",
    "x-real-ip",
    "true-client-ip",
    "cf-connecting-ip",
    "cf-connecting-ipv6",
    "cf-pseudo-ipv4",
    "cloudfront-viewer-address",
    "fastly-client-ip",
    "fly-client-ip",
    "x-azure-clientip",
    "x-azure-socketip",
    "x-envoy-external-address",
    "x-original-forwarded-for",
];
