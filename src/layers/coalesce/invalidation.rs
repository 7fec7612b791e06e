//! Decides which cached responses a write invalidates. This file covers only responses that declare
//! a freshness lifetime. `writes.rs` has the rule for all other responses.
//!
//! Reads and writes are mapped to *tags*, and a write invalidates the reads that share a tag with
//! it. A write to `/cart/items` invalidates the reads of `/cart/items` and `/cart`, whatever their
//! query is. It also invalidates all reads that have the writer's cookies or credentials. It
//! doesn't invalidate `/`, because almost every write goes to a path below `/`.

use ::http::header::{AUTHORIZATION, HOST, HeaderValue};
use ::http::{HeaderMap, Uri};

/// Maximum number of parent paths that a write invalidates.
const MAX_PARENTS: usize = 8;

/// Returns the tags that a write invalidates. `cookies` has the cookies that are compared.
pub(super) fn write_tags(uri: &Uri, headers: &HeaderMap, cookies: &[u8]) -> Vec<Vec<u8>> {
    let mut tags = read_tags(uri, headers, cookies);
    let mut path = path(uri);
    for _ in 0..MAX_PARENTS {
        let Some(end) = path.rfind('/').filter(|end| *end > 0) else { break };
        path = &path[..end];
        tags.push(tag(uri, headers, &[path.as_bytes()]));
    }
    tags
}

/// Returns the tags of a read. A write to any of them may change its response.
pub(super) fn read_tags(uri: &Uri, headers: &HeaderMap, cookies: &[u8]) -> Vec<Vec<u8>> {
    let mut tags = vec![tag(uri, headers, &[path(uri).as_bytes()])];
    let credentials = headers.get_all(AUTHORIZATION).into_iter().map(HeaderValue::as_bytes);
    for caller in credentials.chain((!cookies.is_empty()).then_some(cookies)) {
        tags.push(tag(uri, headers, &[b"", caller]));
    }
    tags
}

fn path(uri: &Uri) -> &str {
    uri.path().trim_end_matches('/')
}

fn tag(uri: &Uri, headers: &HeaderMap, parts: &[&[u8]]) -> Vec<u8> {
    let host = match uri.authority() {
        Some(authority) => authority.as_str().as_bytes(),
        None => headers.get(HOST).map_or_default(HeaderValue::as_bytes),
    };
    [&[&host.to_ascii_lowercase()[..]], parts].concat().join(&b'\n')
}

#[cfg(test)]
mod tests {
    use super::{AUTHORIZATION, HeaderMap, read_tags, write_tags};

    #[test]
    fn write_invalidates_its_path_parents_and_caller() {
        for (written, writer, read, reader, is_invalidated) in [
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
            let changed = write_tags(&written.parse().unwrap(), &changed.0, changed.1);
            let read = read_tags(&read.parse().unwrap(), &seen.0, seen.1);
            let overlap = read.iter().any(|tag| changed.contains(tag));
            assert_eq!(overlap, is_invalidated, "{written} {writer:?}, {read:?} {reader:?}");
        }
    }
}
