//! Which of the responses that are kept a write ends, though their server calls them fresh. (`writes.rs` has the rule for all others.)
//!
//! | a write to `/cart/items`, by a caller with a cookie or credentials | |
//! |-|-|
//! | changes | `/cart/items` and `/cart`, with any query, and whatever this caller may see |
//! | doesn't change | the front page, `/`: too much is written below it |

use ::http::header::{AUTHORIZATION, HOST, HeaderValue};
use ::http::{HeaderMap, Uri};

/// So many paths above the written one.
const ABOVE: usize = 8;

/// The names of what a write changes, with the cookies that count.
pub(super) fn changed_by(uri: &Uri, headers: &HeaderMap, cookies: &[u8]) -> Vec<Vec<u8>> {
    let mut names = asked_for(uri, headers, cookies);
    let mut path = path(uri);
    for _ in 0..ABOVE {
        let Some(end) = path.rfind('/').filter(|end| *end > 0) else { break };
        path = &path[..end];
        names.push(name(uri, headers, &[path.as_bytes()]));
    }
    names
}

/// The names of what a request may see. If one of them was changed, so may its response have been.
pub(super) fn asked_for(uri: &Uri, headers: &HeaderMap, cookies: &[u8]) -> Vec<Vec<u8>> {
    let mut names = vec![name(uri, headers, &[path(uri).as_bytes()])];
    let credentials = headers.get_all(AUTHORIZATION).into_iter().map(HeaderValue::as_bytes);
    for caller in credentials.chain((!cookies.is_empty()).then_some(cookies)) {
        names.push(name(uri, headers, &[b"", caller]));
    }
    names
}

fn path(uri: &Uri) -> &str {
    uri.path().trim_end_matches('/')
}

fn name(uri: &Uri, headers: &HeaderMap, parts: &[&[u8]]) -> Vec<u8> {
    let host = match uri.authority() {
        Some(authority) => authority.as_str().as_bytes(),
        None => headers.get(HOST).map(HeaderValue::as_bytes).unwrap_or_default(),
    };
    [&[&host.to_ascii_lowercase()[..]], parts].concat().join(&b'\n')
}

#[cfg(test)]
mod tests {
    use super::{AUTHORIZATION, HeaderMap, asked_for, changed_by};

    #[test]
    fn a_write_concerns_its_path_those_above_it_and_its_caller() {
        for (written, writer, asked, reader, concerned) in [
            ("/cart/add", ["", ""], "/cart", ["", ""], true),
            ("/cart/add", ["", ""], "/cart?page=2", ["", ""], true),
            ("/cart/", ["", ""], "/cart", ["", ""], true),
            ("/cart", ["", ""], "/cart/", ["", ""], true),
            ("/cart/add", ["", ""], "/", ["", ""], false),
            ("/cart/add", ["", ""], "/report", ["", ""], false),
            ("/cart", ["", ""], "/cart/7", ["", ""], false),
            ("/", ["", ""], "/", ["", ""], true),
            ("/pay", ["", "ada"], "/cart", ["", "ada"], true),
            ("/pay", ["", "ada"], "/cart", ["", "bob"], false),
            ("/pay", ["", "ada"], "/cart", ["", ""], false),
            ("/pay", ["a", ""], "/cart", ["a", "c"], true),
        ] {
            let headers = |credentials: &str| -> HeaderMap {
                let header = (!credentials.is_empty())
                    .then(|| (AUTHORIZATION, credentials.parse().unwrap()));
                header.into_iter().collect()
            };
            let [changed, seen] = [writer, reader]
                .map(|[credentials, cookies]| (headers(credentials), cookies.as_bytes()));
            let changed = changed_by(&written.parse().unwrap(), &changed.0, changed.1);
            let asked = asked_for(&asked.parse().unwrap(), &seen.0, seen.1);
            let meet = asked.iter().any(|name| changed.contains(name));
            assert_eq!(meet, concerned, "{written} {writer:?}, {asked:?} {reader:?}");
        }
    }
}
