//! The property test of mistyped URLs. Each store runs it with its own parser, and without
//! connecting, so no host name is resolved.

use test_support::random::Random;

use super::{MisplacedPasswords, SplitLogin, without_login};
use crate::error::Error;

const PASSWORDS: usize = 200;

/// The words of the passwords. None of them occurs in a message or elsewhere in a URL.
const WORDS: [&str; 6] = ["zqx", "Jvkw", "7391", "qj_zk", "!$*", "éßñ"];

const MARKS: [&str; 16] =
    ["@", "@", "/", "?", "#", "&", ";", "=", ":", ",", " ", "+", "%", "%41", "[", "]"];

/// URLs whose password has unescaped characters.
const UNESCAPED: [&str; 7] = [
    "SCHEME://me:SECRET@host/0",
    "SCHEME://:SECRET@host",
    "SCHEME://me:SECRET@one:1,two:2/0?max_connections=4",
    "SCHEME://me@cloud:SECRET@host/0",
    "SCHEME://me@host/0?password=SECRET",
    "SCHEME://me@host/0&password=SECRET",
    "SCHEME://me:SECRET@host/0,SCHEME://me:SECRET@other/0",
];

/// URLs with a plain password in the wrong place.
const MISPLACED: [&str; 17] = [
    "SCHEME://me;SECRET@host/0",
    "SCHEME://me/SECRET@host/0",
    "SCHEME://me@SECRET@host/0",
    "SCHEME://me%3ASECRET@host/0",
    "SCHEME://me%3ASECRET%40host/0",
    "SCHEME://me:SECRET%40host:1",
    "SCHEME://host/me:SECRET",
    "SCHEME://host/0;user=me;Pwd=SECRET",
    "SCHEME://host,password=SECRET",
    "SCHEME://host/0 password=SECRET",
    "SCHEME://host/0?user=me?password=SECRET",
    "SCHEME://host?password=one@SECRET",
    "SCHEME://host/0\nSCHEME://me:SECRET@other/0",
    "SCHEME://host/0?user=me SCHEME://me:SECRET@other/0",
    "SCHEME://SCHEME://me:SECRET@host/0",
    "host=host;password=SECRET",
    "host=host user= password=SECRET",
];

/// Checks a store's parser. `parse` returns each part of a URL that a message could quote.
pub(in crate::store) fn check_mistyped_urls(
    scheme: &str,
    split_login: SplitLogin,
    parse: impl Fn(&str) -> Result<Vec<String>, Error>,
) {
    let mut random = Random(1);
    let check = |template: &str, password: &str| {
        let url = template.replace("SCHEME", scheme).replace("SECRET", password);
        let errors = match parse(&url) {
            Ok(parts) => parts.into_iter().map(Error::store).collect(),
            Err(error) => vec![error],
        };
        for error in errors {
            let shown = format!("{:?}", MisplacedPasswords::find(&url, split_login).redact(error));
            assert!(!has_secret(&shown), "{url}: {shown}");
        }
    };
    for _ in 0..PASSWORDS {
        let mut password = (*random.of(&WORDS)).to_owned();
        check(random.of::<&str>(&MISPLACED), &password);
        for _ in 0..random.within(1..4) {
            password.extend([*random.of(&MARKS), *random.of(&WORDS)]);
        }
        for template in UNESCAPED {
            check(template, &password);
        }
    }
}

/// Asserts that even a message with all words of each URL is left alone.
pub(in crate::store) fn check_working_urls(split_login: SplitLogin, urls: &[&'static str]) {
    for &url in urls {
        let error = Error::store(url);
        assert_eq!(MisplacedPasswords::find(url, split_login).redact(error.clone()), error);
    }
}

pub(in crate::store) fn has_secret(text: &str) -> bool {
    WORDS.iter().any(|word| text.to_lowercase().contains(&word.to_lowercase()))
}

#[test]
fn redacted_error_loses_its_source_but_keeps_its_flags() {
    let misplaced = MisplacedPasswords::find("redis://host/0&password=zqx", without_login);
    let error = Error::unavailable("no reply").with_login_rejected(true).with_source("zqx");
    let redacted = misplaced.redact(error);
    assert!(!has_secret(&format!("{redacted:?}")), "{redacted:?}");
    assert!(redacted.is_unavailable() && redacted.is_login_rejected());
}
