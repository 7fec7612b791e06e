//! Decides by name whether a header, cookie or parameter is compared. A part with an unknown name
//! is always compared.

use ::http::HeaderName;
use ::http::header::{ACCEPT, ACCEPT_ENCODING, ACCEPT_LANGUAGE};

use super::Identity;
use super::aspects::Aspects;
use crate::http::request::cookies::{GATEWAY_COOKIES, SHOP_COOKIES, is_analytics, is_one_of};

/// Analytics parameters, which distinguish visitors rather than pages.
const ANALYTICS_PARAMETERS: [&str; 26] = [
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

/// Consent cookies. They often change the page, so they are compared except on public pages.
const CONSENT_COOKIES: [&str; 17] = [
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

/// PHP sets this cookie, and `no-store`, on every page that starts a session.
const PHP_SESSION_COOKIE: &str = "PHPSESSID";

/// When a part of a request is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relevance {
    Always,
    /// The part is compared if the response depends on this aspect.
    As(Aspects),
    Never,
}

/// The operator's rules for names. The last matching rule applies.
#[derive(Clone, Debug, Default)]
pub(crate) struct NameRules(Vec<(String, bool)>);

impl NameRules {
    /// Adds a rule. A trailing `*` in the name is a wildcard.
    pub fn set(&mut self, name: &str, counts: bool) {
        self.0.push((name.to_owned(), counts));
    }

    pub fn ignores_any(&self) -> bool {
        self.0.iter().any(|(_, counts)| !counts)
    }

    pub fn remove_ignored(&mut self) {
        self.0.retain(|(_, counts)| *counts);
    }

    /// Returns whether the name is always compared, or `None` if no rule matches.
    pub fn of(&self, name: &str) -> Option<bool> {
        self.0.iter().rev().find(|(rule, _)| is_one_of(name, &[rule])).map(|(_, counts)| *counts)
    }
}

impl Identity {
    /// Classifies a cookie. `is_public` says that the operator declared the page public.
    pub(crate) fn of_cookie(&self, name: &[u8], is_public: bool) -> Relevance {
        let Ok(name) = str::from_utf8(name) else { return Relevance::Always };
        match self.cookies.of(name) {
            Some(true) => Relevance::Always,
            _ if is_analytics(name) || is_one_of(name, &SHOP_COOKIES) => Relevance::Never,
            _ if is_one_of(name, &GATEWAY_COOKIES) => Relevance::Never,
            _ if is_public && is_one_of(name, &CONSENT_COOKIES) => Relevance::As(Aspects::CONSENT),
            None if !is_public || name != PHP_SESSION_COOKIE => Relevance::Always,
            _ => Relevance::As(Aspects::IGNORED_COOKIES),
        }
    }

    /// Classifies a parameter of the form `name=value`.
    pub(crate) fn of_parameter(&self, parameter: &str) -> Relevance {
        let name = parameter_name(parameter);
        match self.parameters.of(name) {
            Some(true) => Relevance::Always,
            _ if is_one_of(name, &ANALYTICS_PARAMETERS) => Relevance::As(Aspects::QUERY),
            Some(false) => Relevance::As(Aspects::IGNORED_PARAMETERS),
            None => Relevance::Always,
        }
    }

    pub(crate) fn of_header(&self, name: &HeaderName) -> Relevance {
        let counts = self.headers.of(name.as_str());
        let aspect = match *name {
            _ if counts == Some(true) => None,
            ACCEPT => Some(Aspects::TYPES),
            ACCEPT_LANGUAGE => Some(Aspects::LANGUAGES),
            ACCEPT_ENCODING => Some(Aspects::CODINGS),
            _ if is_always_compared(name) => None,
            _ => Aspects::of_header(name.as_str()).or_else(|| {
                let is_id = || ID_HEADER_WORDS.iter().any(|word| name.as_str().contains(word));
                counts.map(|_| if is_id() { Aspects::ROUTE } else { Aspects::IGNORED_HEADERS })
            }),
        };
        aspect.map_or(Relevance::Always, Relevance::As)
    }
}

pub(super) fn parameter_name(parameter: &str) -> &str {
    parameter.split('=').next().unwrap_or_default()
}

/// Substrings of the names of headers that change with every request.
const ID_HEADER_WORDS: [&str; 4] = ["trace", "span", "request-id", "correlation"];

/// Headers that can't be ignored. `Origin` is among them, because a response names the origin that
/// may read it.
const ALWAYS_COMPARED: [&str; 7] =
    ["authorization", "cookie", "range", "host", "idempotency-key", "x-idempotency-key", "origin"];

pub(super) fn is_always_compared(name: &HeaderName) -> bool {
    let name = name.as_str();
    ALWAYS_COMPARED.contains(&name) || name.starts_with("accept") || name.starts_with("if-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_cookies_are_compared() {
        let consent = Relevance::As(Aspects::CONSENT);
        let ignored = Relevance::As(Aspects::IGNORED_COOKIES);
        for (name, by_default, on_public_pages) in [
            ("_ga_X1", Relevance::Never, Relevance::Never),
            ("AWSALB", Relevance::Never, Relevance::Never),
            ("OptanonConsent", Relevance::Always, consent),
            ("PHPSESSID", Relevance::Always, ignored),
            ("AWSELBAuthSessionCookie-0", Relevance::Always, Relevance::Always),
            ("_ga_session", Relevance::Always, Relevance::Always),
            ("_garden", Relevance::Always, Relevance::Always),
        ] {
            let counts = [false, true].map(|it| Identity::default().of_cookie(name.as_bytes(), it));
            assert_eq!(counts, [by_default, on_public_pages], "{name}");
        }
    }

    #[test]
    fn last_matching_rule_wins() {
        let mut rules = Identity::default();
        rules.count_parameter("utm_source");
        rules.ignore_parameter("ab_*");
        assert_eq!(rules.of_parameter("utm_source"), Relevance::Always);
        assert_eq!(rules.of_parameter("utm_medium"), Relevance::As(Aspects::QUERY));
        assert_eq!(rules.of_parameter("ab_1"), Relevance::As(Aspects::IGNORED_PARAMETERS));
        rules.count_parameter("*");
        assert_eq!(rules.of_parameter("ab_1"), Relevance::Always);
    }
}
