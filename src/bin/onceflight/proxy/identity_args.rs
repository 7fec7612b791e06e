//! The flags that define which requests without a key are identical. A reload applies them. Their
//! doc comments are the text of `--help` and the man page.

#![allow(clippy::doc_markdown, reason = "backticks would appear in the help text")]

use clap::{ArgAction, Args, Command};
use http::header::FORWARDED;
use http::request::Parts;
use http::{HeaderName, Method};
use onceflight::layers::Identity;

use super::backend::Requester;
use super::headers::FORWARDED_FOR;
use super::values;
use crate::command::CommandError;

pub(super) const COALESCING: &str = "Requests without a key";

#[derive(Args)]
#[command(next_help_heading = COALESCING)]
pub(super) struct IdentityArgs {
    /// Share these pages between all users, such as '/blog/*'
    ///
    /// They are shared despite no-store or no-cache, and regardless of PHPSESSID and consent
    /// cookies. A response that is private, sets a cookie or contains an idempotency key is never
    /// shared. Repeatable.
    ///
    /// Never name a page that shows who is logged in. Naming a page also lets its first burst be
    /// coalesced between addresses without --coalesce. On these paths, JSON is searched for
    /// idempotency keys too.
    #[arg(long, value_name = "PATHS", value_parser = values::paths)]
    pub public: Vec<String>,
    /// Coalesce these methods between all addresses, such as get,head
    ///
    /// Without this flag, GET and HEAD are coalesced, but clients with different addresses share
    /// only a response that has Cache-Control: public or matches --public. Omit the flag if the
    /// backend shows a page only to some addresses.
    ///
    /// Any of get, head, post, put, patch, delete and options. With post, two equal concurrent
    /// orders become one, unless a header such as Authorization or Cookie differs; --window-ms
    /// extends that period. Each order is executed if the response starts a session, exceeds
    /// --max-body, or takes longer than --wait-ms.
    #[arg(long, value_name = "METHODS", value_parser = values::methods)]
    #[arg(num_args = 1.., action = ArgAction::Set)]
    pub coalesce: Option<Vec<MethodList>>,
    /// Coalesce GETs that differ in this header (repeatable)
    ///
    /// Applies if the response has Cache-Control: public or matches --public. Headers that
    /// browsers and gateways add, such as User-Agent, Referer, Traceparent and X-Request-Id, are
    /// already ignored unless Vary names them.
    ///
    /// A trace or request ID is ignored on all pages. No flag overrides Vary.
    #[arg(long, value_name = "NAME", value_parser = values::ignorable_header)]
    ignore_header: Vec<HeaderName>,
    /// Never coalesce GETs that differ in this header (repeatable)
    ///
    /// With X-Forwarded-For, not even a public page is shared between client addresses.
    #[arg(long, value_name = "NAME", value_parser = values::header)]
    count_header: Vec<HeaderName>,
    /// Like --ignore-header, for a cookie (repeatable)
    ///
    /// _ab* matches every name with that prefix. Analytics and load-balancer cookies are already
    /// ignored. The last flag that matches a name wins.
    #[arg(long, value_name = "NAME", value_parser = values::ignorable_cookie)]
    ignore_cookie: Vec<String>,
    /// Like --count-header, for a cookie (repeatable)
    #[arg(long, value_name = "NAME", value_parser = values::cookie)]
    count_cookie: Vec<String>,
    /// Like --ignore-header, for a query parameter (repeatable)
    ///
    /// Tracking parameters such as utm_source and gclid are already ignored.
    #[arg(long, value_name = "NAME", value_parser = values::ignorable_parameter)]
    ignore_parameter: Vec<String>,
    /// Like --count-header, for a query parameter (repeatable)
    #[arg(long, value_name = "NAME", value_parser = values::parameter)]
    count_parameter: Vec<String>,
    /// Declare that writes to these paths change no page, such as '/analytics/*' (repeatable)
    ///
    /// After any other write, no GET joins a GET that started before the write.
    #[arg(long, value_name = "PATHS", value_parser = values::paths)]
    ignore_writes: Vec<String>,
}

/// The methods in one argument of `--coalesce`. The alias hides the inner `Vec` from clap's derive.
type MethodList = Vec<Method>;

impl IdentityArgs {
    pub fn has(flag: &str) -> bool {
        let group = Self::augment_args(Command::new("identity"));
        group.get_arguments().any(|arg| arg.get_long() == Some(flag))
    }

    pub fn apply(&self, identity: &mut Identity) -> Result<(), CommandError> {
        self.public.iter().for_each(|paths| identity.public(paths));
        self.coalesce.iter().for_each(|lists| identity.coalesce(lists.concat()));
        self.ignore_header.iter().try_for_each(|name| identity.ignore(name.clone()))?;
        self.count_header.iter().for_each(|name| count_header(identity, name));
        self.ignore_cookie.iter().for_each(|name| identity.ignore_cookie(name));
        self.count_cookie.iter().for_each(|name| identity.count_cookie(name));
        self.ignore_parameter.iter().for_each(|name| identity.ignore_parameter(name));
        self.count_parameter.iter().for_each(|name| identity.count_parameter(name));
        self.ignore_writes.iter().for_each(|paths| identity.ignore_writes(paths));
        Ok(())
    }
}

fn count_header(identity: &mut Identity, name: &HeaderName) {
    identity.count(name);
    // The proxy adds the client's address to these headers only after requests have been compared,
    // so the address is added to the comparison separately.
    if [FORWARDED, FORWARDED_FOR].contains(name) {
        identity.add(|request| peer_address(request).to_vec());
    }
}

/// Returns the address of the connection on which a request arrived.
pub(super) fn peer_address(request: &Parts) -> &[u8] {
    let requester = request.extensions.get::<Requester>();
    requester.map_or_default(|requester| requester.client.name.as_bytes())
}
