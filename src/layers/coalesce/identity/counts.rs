//! How much a header, a cookie or a parameter counts, by its name. One that nobody knows counts.

use ::http::header::{ACCEPT, ACCEPT_ENCODING, ACCEPT_LANGUAGE, COOKIE};
use ::http::{HeaderMap, HeaderName};

use super::Identity;
use super::aspects::Aspects;
use crate::http::request::cookies::{is_analytics, is_one_of};

/// Of analytics: they tell visitors apart, and not pages.
const PARAMETERS: [&str; 26] = [
    "utm_*",
    "gclid",
    "gclsrc",
    "gad_source",
    "gad_campaignid",
    "srsltid",
    "dclid",
    "gbraid",
    "wbraid",
    "_ga",
    "_gl",
    "fbclid",
    "msclkid",
    "ttclid",
    "twclid",
    "yclid",
    "igshid",
    "mc_cid",
    "mc_eid",
    "_hsenc",
    "_hsmi",
    "mkt_tok",
    "mtm_*",
    "pk_campaign",
    "pk_keyword",
    "pk_kwd",
];

/// Load balancers and CDNs set these for themselves. `AWSELBAuthSessionCookie` isn't one: it is a login.
const OF_GATEWAYS: [&str; 15] = [
    "AWSALB",
    "AWSALBCORS",
    "AWSALBTG",
    "AWSALBTGCORS",
    "AWSALBAPP-*",
    "AWSELB",
    "AWSELBCORS",
    "ARRAffinity*",
    "ApplicationGatewayAffinity*",
    "ASLBSA*",
    "GCLB",
    "__cf_bm",
    "__cflb",
    "_cfuvid",
    "cf_clearance",
];

/// `WooCommerce`'s scripts give these to each visitor, for its analytics.
const OF_SHOPS: [&str; 3] = ["sbjs_*", "tk_ai", "tk_qs"];

/// They say what a visitor has agreed to, which often changes the page. So they count, except on public pages.
const OF_CONSENT_TOOLS: [&str; 17] = [
    "OptanonConsent",
    "OptanonAlertBoxClosed",
    "CookieConsent",
    "CookieScriptConsent",
    "cookieyes-consent",
    "cookielawinfo-*",
    "viewed_cookie_policy",
    "cookie_notice_accepted",
    "cookieconsent_status",
    "cookie-agreed*",
    "cmplz_*",
    "borlabs-cookie",
    "moove_gdpr_popup",
    "didomi_token",
    "_iub_cs-*",
    "euconsent-v2",
    "usprivacy",
];

/// PHP gives it to each visitor of a page that begins a session, and says `no-store` of that page.
const OF_PHP: &str = "PHPSESSID";

/// How much a part of a request counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Counts {
    Always,
    /// If the response depends on this aspect.
    As(Aspects),
    Never,
}

/// What the operator has said of names. Of all rules that fit a name, the last one decides.
#[derive(Clone, Debug, Default)]
pub(crate) struct NameRules(Vec<(String, bool)>);

impl NameRules {
    /// A `*` at the end of the name stands for anything.
    pub fn set(&mut self, name: &str, counts: bool) {
        self.0.push((name.to_owned(), counts));
    }

    pub fn ignores_any(&self) -> bool {
        self.0.iter().any(|(_, counts)| !counts)
    }

    pub fn forget_ignored(&mut self) {
        self.0.retain(|(_, counts)| *counts);
    }

    /// Whether it is to count, if a rule says so.
    pub fn of(&self, name: &str) -> Option<bool> {
        self.0.iter().rev().find(|(rule, _)| is_one_of(name, &[rule])).map(|(_, counts)| *counts)
    }
}

impl Identity {
    /// `is_public`: the operator calls the page equal for all.
    pub(crate) fn of_cookie(&self, name: &[u8], is_public: bool) -> Counts {
        let Ok(name) = str::from_utf8(name) else { return Counts::Always };
        match self.cookies.of(name) {
            Some(true) => Counts::Always,
            _ if is_analytics(name) || is_one_of(name, &OF_SHOPS) => Counts::Never,
            _ if is_one_of(name, &OF_GATEWAYS) => Counts::Never,
            _ if is_public && is_one_of(name, &OF_CONSENT_TOOLS) => Counts::As(Aspects::CONSENT),
            None if !is_public || name != OF_PHP => Counts::Always,
            _ => Counts::As(Aspects::IGNORED_COOKIES),
        }
    }

    /// Of `name=value`.
    pub(crate) fn of_parameter(&self, parameter: &str) -> Counts {
        let name = parameter_name(parameter);
        match self.parameters.of(name) {
            Some(true) => Counts::Always,
            _ if is_one_of(name, &PARAMETERS) => Counts::As(Aspects::QUERY),
            Some(false) => Counts::As(Aspects::IGNORED_PARAMETERS),
            None => Counts::Always,
        }
    }

    pub(crate) fn of_header(&self, name: &HeaderName) -> Counts {
        let counts = self.headers.of(name.as_str());
        let aspect = match *name {
            _ if counts == Some(true) => None,
            ACCEPT => Some(Aspects::TYPES),
            ACCEPT_LANGUAGE => Some(Aspects::LANGUAGES),
            ACCEPT_ENCODING => Some(Aspects::CODINGS),
            _ if always_counts(name) => None,
            _ => Aspects::of_header(name.as_str()).or_else(|| {
                let is_id = || IDS.iter().any(|word| name.as_str().contains(word));
                counts.map(|_| if is_id() { Aspects::ROUTE } else { Aspects::IGNORED_HEADERS })
            }),
        };
        aspect.map_or(Counts::Always, Counts::As)
    }
}

pub(super) fn parameter_name(parameter: &str) -> &str {
    parameter.split('=').next().unwrap_or_default()
}

/// In the names of headers that are new with each request.
const IDS: [&str; 4] = ["trace", "span", "request-id", "correlation"];

/// `Origin` too: a response says who may read it.
const ALWAYS: [&str; 7] =
    ["authorization", "cookie", "range", "host", "idempotency-key", "x-idempotency-key", "origin"];

pub(super) fn always_counts(name: &HeaderName) -> bool {
    let name = name.as_str();
    ALWAYS.contains(&name) || name.starts_with("accept") || name.starts_with("if-")
}

/// Each `name=value` of a request.
pub(crate) fn cookies(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(COOKIE).into_iter();
    let all = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    all.map(<[u8]>::trim_ascii).filter(|cookie| !cookie.is_empty())
}

/// Of `name=value`, with or without attributes.
pub(crate) fn name(cookie: &[u8]) -> &[u8] {
    cookie.split(|byte| matches!(byte, b'=' | b';')).next().unwrap_or_default().trim_ascii()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cookie_that_nobody_knows_counts() {
        let (consent, ignored) =
            (Counts::As(Aspects::CONSENT), Counts::As(Aspects::IGNORED_COOKIES));
        for (name, usually, on_public_pages) in [
            ("_ga_X1", Counts::Never, Counts::Never),
            ("AWSALB", Counts::Never, Counts::Never),
            ("OptanonConsent", Counts::Always, consent),
            ("PHPSESSID", Counts::Always, ignored),
            ("AWSELBAuthSessionCookie-0", Counts::Always, Counts::Always),
            ("_ga_session", Counts::Always, Counts::Always),
            ("_garden", Counts::Always, Counts::Always),
        ] {
            let counts = [false, true].map(|it| Identity::default().of_cookie(name.as_bytes(), it));
            assert_eq!(counts, [usually, on_public_pages], "{name}");
        }
    }

    #[test]
    fn the_last_rule_decides() {
        let mut rules = Identity::default();
        rules.count_parameter("utm_source");
        rules.ignore_parameter("ab_*");
        assert_eq!(rules.of_parameter("utm_source"), Counts::Always);
        assert_eq!(rules.of_parameter("utm_medium"), Counts::As(Aspects::QUERY));
        assert_eq!(rules.of_parameter("ab_1"), Counts::As(Aspects::IGNORED_PARAMETERS));
        rules.count_parameter("*");
        assert_eq!(rules.of_parameter("ab_1"), Counts::Always);
    }
}
