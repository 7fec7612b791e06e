//! Keeps the password of a mistyped URL out of errors and logs.
//!
//! No message quotes what a store has parsed as the password. Messages do quote users, hosts,
//! databases and parameters, and a misplaced separator can move a password into any of those. This
//! module finds such *misplaced* text, and replaces a message that may quote it. A URL whose whole
//! password was parsed as one keeps its messages, even if that password has unescaped characters.

#[cfg(all(test, feature = "servers"))]
pub(in crate::store) mod tests;

use std::iter;

use crate::error::{Error, ErrorKind};

/// The endings of the names under which connection strings have a password.
const PASSWORD_SETTINGS: [&str; 4] = ["password=", "passwd=", "pass=", "pwd="];

/// Parts of the names of those parameters whose values can contain an `@`.
const FREE_TEXT_PARAMETERS: [&str; 7] =
    ["user", "pass", "name", "options", "host", "service", "ssl"];

/// The characters at which a store or a server may split a part of a URL.
const SEPARATORS: &[char] =
    &['@', '/', '\\', '?', '#', '&', ';', '=', ':', ',', '[', ']', ' ', '\t', '\r', '\n'];

/// How many bytes of a word are searched for, because servers shorten long names.
const PREFIX_LEN: usize = 3;

const SECOND_URL: &str = "contains a second URL; write only one";
const STRAY_AT_SIGN: &str = "has an @ after the start of its host; in a user or password, write \
    %40 for @, %2F for /, %3F for ? and %23 for #";
const STRAY_SEPARATOR: &str = "has a misplaced separator; write \
    SCHEME://USER:PASSWORD@HOST/DATABASE?NAME=VALUE&NAME=VALUE, with %-escapes only in the values";

/// A store's rule for splitting the text after `://` into the login and the rest.
pub(in crate::store) type SplitLogin = fn(&str) -> (&str, &str);

/// The parts of a URL that may be a password, although the store reads them as something else.
pub(in crate::store) struct MisplacedPasswords(Vec<Misplaced>);

struct Misplaced {
    /// The part of the URL, in lower case.
    text: String,
    /// The cause and the remedy.
    mistake: &'static str,
}

impl MisplacedPasswords {
    pub fn find(url: &str, split_login: SplitLogin) -> Self {
        let url = url.to_ascii_lowercase();
        let candidates = match url.split_once("://") {
            None => vec![(in_keyword_value(&url), STRAY_SEPARATOR)],
            Some((scheme, rest)) if scheme.contains([':', '=']) => vec![(Some(rest), SECOND_URL)],
            Some((_, rest)) => {
                let (login, server) = split_login(rest);
                vec![
                    (server.split_once("://").and_then(|(_, url)| password_of(url)), SECOND_URL),
                    (before_stray_at_sign(server), STRAY_AT_SIGN),
                    (after_stray_setting(rest, login, server), STRAY_SEPARATOR),
                    (in_user(login), STRAY_SEPARATOR),
                    (in_location(server), STRAY_SEPARATOR),
                ]
            }
        };
        let found = candidates
            .into_iter()
            .filter_map(|(text, mistake)| Some(Misplaced { text: text?.to_owned(), mistake }));
        Self(found.collect())
    }

    /// Replaces the message of an error and drops its source, if either may quote a password.
    pub fn redact(&self, error: Error) -> Error {
        let mistake =
            iter::successors(Some(&error as &dyn std::error::Error), |cause| (*cause).source())
                .find_map(|cause| self.quoted_by(&cause.to_string()));
        // The message about an unsupported feature quotes nothing.
        let Some(mistake) = mistake.filter(|_| error.kind() != ErrorKind::Unsupported) else {
            return error;
        };
        let failure = if error.is_login_rejected() {
            "the store rejected the login"
        } else if error.is_unavailable() {
            "the store can't be reached"
        } else {
            "the store can't be opened"
        };
        error.with_message(format!(
            "{failure} (the details could show a password). Its URL {mistake}"
        ))
    }

    /// Returns the name of a server for errors and logs. The name itself has to be safe, because a
    /// store can open although one of its hosts is a part of the password.
    pub fn server_name(&self, product: &str, hosts: &str) -> String {
        match self.quoted_by(hosts) {
            Some(mistake) => format!("{product} (whose URL {mistake})"),
            None => format!("{product} at {hosts}"),
        }
    }

    /// Returns the mistake through which `message` may contain a part of a password.
    fn quoted_by(&self, message: &str) -> Option<&'static str> {
        let message = message.to_ascii_lowercase();
        let is_quoted = |word: &str| {
            // A message can show these characters in another encoding.
            let may_be_recoded = word.contains('%') || !word.is_ascii();
            may_be_recoded || message.contains(&word[..word.len().min(PREFIX_LEN)])
        };
        let quoted = self.0.iter().find(|misplaced| {
            misplaced.text.split(SEPARATORS).filter(|word| !word.is_empty()).any(is_quoted)
        });
        quoted.map(|misplaced| misplaced.mistake)
    }
}

/// The [`SplitLogin`] of a store that has no logins.
pub(in crate::store) fn without_login(rest: &str) -> (&str, &str) {
    ("", rest)
}

/// Returns the longest possible password in `USER:PASSWORD@HOST`.
fn password_of(text: &str) -> Option<&str> {
    Some(text.rsplit_once('@')?.0.split_once(':')?.1)
}

/// Finds the end of a password that the store has cut short, as in `USER:PASS@WORD@HOST`.
fn before_stray_at_sign(server: &str) -> Option<&str> {
    let is_in_free_text = |before: &str| {
        let parameter = before.split_once('?').and_then(|(_, query)| query.rsplit('&').next());
        let name_and_value = parameter.and_then(|parameter| parameter.split_once('='));
        name_and_value
            .is_some_and(|(name, _)| FREE_TEXT_PARAMETERS.iter().any(|part| name.contains(part)))
    };
    server.rmatch_indices('@').map(|(at, _)| &server[..at]).find(|before| !is_in_free_text(before))
}

/// Finds a password setting that is not a parameter of its own, as in `DATABASE&password=…`.
fn after_stray_setting<'a>(rest: &'a str, login: &str, server: &str) -> Option<&'a str> {
    let (location, query) = server.split_once('?').unwrap_or((server, ""));
    let values = query.split('&').filter_map(|parameter| Some(parameter.split_once('=')?.1));
    let mut parts = [login, location].into_iter().chain(values);
    after_setting(rest).filter(|_| parts.any(|part| after_setting(part).is_some()))
}

/// Finds a password setting in another value of libpq's `NAME=VALUE` form, as in
/// `host=…;password=…`, or in `user= password=…`.
fn in_keyword_value(text: &str) -> Option<&str> {
    text.split('=').zip(text.match_indices('=')).skip(1).find_map(|(before, (at, _))| {
        let is_setting = PASSWORD_SETTINGS.iter().any(|name| text[..=at].ends_with(name));
        let follows_a_value = before.trim_start().contains(char::is_whitespace);
        (is_setting && !follows_a_value).then_some(&text[at + 1..])
    })
}

/// Returns the text after the name of the first password setting.
fn after_setting(text: &str) -> Option<&str> {
    let start = PASSWORD_SETTINGS.iter().filter_map(|name| Some(text.find(name)? + name.len()));
    Some(&text[start.min()?..])
}

/// Finds a password that no colon separates from its user, as in `USER;PASSWORD@HOST`.
fn in_user(login: &str) -> Option<&str> {
    // Cloud services have users with an `@` or an escaped colon, but those users have a password.
    let user_and_password = match login.split_once(':') {
        Some((user, _)) => user.split_once([';', '/', '&', '=', ',']),
        None => login.split_once("%3a").or_else(|| login.split_once(SEPARATORS)),
    };
    Some(user_and_password?.1)
}

/// Finds a login whose separators are escaped, as in `USER%3APASSWORD%40HOST`, or a login after the
/// host, as in `HOST/USER:PASSWORD`.
fn in_location(server: &str) -> Option<&str> {
    let location = server.split('?').next()?;
    let (hosts, database) = location.split_once('/').unwrap_or((location, ""));
    match hosts.rsplit_once("%40") {
        Some((login, _)) => Some(login),
        None => Some(database.split_once(':')?.1),
    }
}
