//! Derives the possible record keys from an operator's flags, and formats keys so that they can be
//! passed back as flags.
//!
//! | Input | Scope and key of the record |
//! |-|-|
//! | a request and its caller | as `onceflight::http` derives them for a proxy and for a server, and then in the legacy format |
//! | a scope | as given |
//! | the result of a server's `name_of` | the first 32 digits are the scope; the legacy format has an empty scope and the whole name as its key |

use std::str;
use std::sync::Arc;

use http::{HeaderMap, Request};
use onceflight::http::Idempotency;
use onceflight::layers::internal::legacy_principal;
use onceflight::store::{RecordKey, Store};
use onceflight::{Error, IdempotencyTable};

use crate::principal;

/// Selects records by scope or by HTTP request.
pub enum Selector {
    Scope(Vec<u8>),
    Request(Box<RequestSelector>),
}

/// A request as the client sent it.
pub struct RequestSelector {
    request: Request<()>,
    /// The rules that derive record keys from a request: first as a proxy does, and then as a
    /// server that uses the library does.
    rules: [Idempotency; 2],
}

impl RequestSelector {
    /// The aliases, `unique_keys` and the secret must match the proxy's settings.
    pub fn new(
        store: &Arc<dyn Store>,
        request: Request<()>,
        caller: &[u8],
        (aliases, unique_keys, secret): (&[String], bool, [u8; 16]),
    ) -> Result<Self, Error> {
        let host = request.uri().authority().map(|host| host.as_str().as_bytes());
        let legacy = legacy_principal(host, request.uri().scheme_str() == Some("https"), caller);
        let rules = |principal: Vec<u8>, legacy: Vec<u8>, anonymous_principal: Vec<u8>| {
            let rules = Idempotency::builder().secret(secret).aliases(aliases);
            let rules = rules.nobody(anonymous_principal).unique_keys(unique_keys);
            let rules = rules.principal(move |_: &HeaderMap| principal.clone());
            let rules = rules.legacy_principal(move |_| legacy.clone());
            Ok::<_, Error>(rules.over(IdempotencyTable::over(Arc::clone(store))?))
        };
        let proxy = rules(principal::encode(caller), legacy, principal::encode(b""))?;
        Ok(Self { request, rules: [proxy, rules(caller.into(), caller.into(), Vec::new())?] })
    }

    /// Returns the suffix that the host adds to a key.
    fn host_suffix(&self) -> Vec<u8> {
        self.rules[0].records_of("", &self.request)[0].key().into()
    }
}

impl Selector {
    /// Returns the candidate record keys for `key`.
    pub fn names(&self, key: &[u8]) -> Result<Vec<RecordKey>, Error> {
        match self {
            Self::Scope(scope) => {
                let given =
                    interpretations(scope).into_iter().map(|scope| RecordKey::new(scope, key));
                let in_key = split_name(key).filter(|_| scope.is_empty());
                given.chain(in_key.map(|(scope, key)| RecordKey::new(scope, key))).collect()
            }
            Self::Request(query) => {
                let Ok(text) = str::from_utf8(key) else { return Ok(Vec::new()) };
                let mut names = Vec::new();
                for rules in &query.rules {
                    names.extend(rules.records_of(text, &query.request));
                    // The key may end with its host, because `inspect` prints it that way when the
                    // flags name no host.
                    names.push(RecordKey::new(rules.scope_of(&query.request), key)?);
                }
                Ok(names)
            }
        }
    }

    /// If no host was given, returns the scopes and keys for a search across all hosts.
    pub fn keys_at_any_host(&self, key: &[u8]) -> Vec<([u8; 16], Vec<u8>)> {
        match self {
            Self::Scope(scope) if scope.is_empty() => {
                split_name(key).map(|(scope, key)| (scope, key.to_vec())).into_iter().collect()
            }
            Self::Request(query) if query.request.uri().authority().is_none() => {
                let text = String::from_utf8_lossy(key);
                let mut all = Vec::new();
                for rules in &query.rules {
                    // A globally unique key, such as a UUID, is stored in another scope than the
                    // caller's other keys, so both scopes are searched.
                    let first = rules.records_of(&text, &query.request).swap_remove(0);
                    let own = (*rules.scope_of(&query.request).as_bytes(), key.to_vec());
                    let first = first.scope().try_into().map(|scope| (scope, first.key().to_vec()));
                    let first =
                        first.ok().filter(|it| it.1.eq_ignore_ascii_case(key) && *it != own);
                    all.extend(first.into_iter().chain([own]));
                }
                all
            }
            _ => Vec::new(),
        }
    }

    /// If a host was given, returns the scope and key prefix for callers that the proxy identifies
    /// by cookies. In the record keys of such callers, the prefix is followed by an ID that is
    /// derived from the cookies.
    pub fn cookie_callers(&self, key: &[u8]) -> Option<([u8; 16], Vec<u8>)> {
        let Self::Request(query) = self else { return None };
        query.request.uri().authority()?;
        let host = query.host_suffix();
        let at: &[u8] = if host.is_empty() { b"@" } else { &host };
        Some((*query.rules[0].scope_of(&query.request).as_bytes(), [key, at].concat()))
    }

    /// Returns the scopes to list.
    pub fn scopes(&self) -> Vec<Vec<u8>> {
        match self {
            Self::Scope(scope) => interpretations(scope),
            Self::Request(query) => {
                let mut scopes: Vec<Vec<u8>> = Vec::new();
                for name in query.rules.iter().flat_map(|it| it.records_of("", &query.request)) {
                    if !scopes.iter().any(|known| known == name.scope()) {
                        scopes.push(name.scope().into());
                    }
                }
                scopes
            }
        }
    }

    /// Returns whether a listed record matches the host. This check is needed because one scope has
    /// the keys of all hosts.
    pub fn has(&self, name: &RecordKey) -> bool {
        let Self::Request(query) = self else { return true };
        let host = query.host_suffix();
        let caller_prefix = [&host, &b"@"[..]].concat();
        host.is_empty()
            || name.key().ends_with(&host)
            || name.key().windows(caller_prefix.len()).any(|part| part == caller_prefix)
            || !name.key().contains(&b'@')
    }

    /// Formats a record's key for display. Passing the result to `--key`, together with the current
    /// flags, selects the same record.
    pub fn display_key(&self, name: &RecordKey) -> String {
        let key = match self {
            Self::Scope(scope) if interpretations(scope).iter().any(|it| it == name.scope()) => {
                name.key().to_vec()
            }
            Self::Scope(_) => [hex(name.scope()).as_bytes(), name.key()].concat(),
            Self::Request(query) => {
                let host = query.host_suffix();
                name.key().strip_suffix(&*host).unwrap_or(name.key()).to_vec()
            }
        };
        escape_binary(&key)
    }
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

/// Returns printable text unchanged, and escapes any other byte string.
fn escape_binary(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !text.chars().any(char::is_control) => text.into(),
        _ => bytes.escape_ascii().to_string(),
    }
}

/// Returns the possible meanings of `--scope`: the literal bytes, and the bytes with their escapes
/// decoded. The second form applies if the scope was copied from this program's output.
fn interpretations(scope: &[u8]) -> Vec<Vec<u8>> {
    let copied = str::from_utf8(scope).ok().and_then(unescaped);
    [Some(scope.to_vec()), copied].into_iter().flatten().collect()
}

/// Returns the shell-quoted flags that select a record in any scope.
pub fn options(name: &RecordKey) -> String {
    let scope = match escape_binary(name.scope()) {
        // A server's scope is printed as hex digits at the start of the key.
        escaped if escaped.as_bytes() != name.scope() && name.scope().len() == 16 => String::new(),
        scope => scope,
    };
    let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
    let key = Selector::Scope(scope.clone().into()).display_key(name);
    format!("--scope {} --key {}", quoted(&scope), quoted(&key))
}

/// Splits a name from `name_of` into a scope and a key. The first 32 hex digits are the scope, and
/// the rest is the key.
fn split_name(name: &[u8]) -> Option<([u8; 16], &[u8])> {
    let (digits, key) = name.split_at_checked(32)?;
    let digits = str::from_utf8(digits).ok()?;
    if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    Some((u128::from_str_radix(digits, 16).ok()?.to_be_bytes(), key))
}

/// Decodes the escapes that `escape_binary` writes. Returns `None` if there are no escapes or one
/// is invalid.
pub fn unescaped(display_key: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut rest = display_key.bytes();
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'\\' => match rest.next()? {
                b'x' => {
                    let digits = [rest.next()?, rest.next()?];
                    u8::from_str_radix(str::from_utf8(&digits).ok()?, 16).ok()?
                }
                b't' => b'\t',
                b'r' => b'\r',
                b'n' => b'\n',
                other => other,
            },
            byte => byte,
        });
    }
    display_key.contains('\\').then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_keys_round_trip() {
        let selector = Selector::Scope(b"shop".to_vec());
        for (key, display_key) in [
            (&b"order 7"[..], "order 7"),
            (br#"a"b\c'd"#, r#"a"b\c'd"#),
            ("K\u{e4}se".as_bytes(), "K\u{e4}se"),
            (b"a\tb\n", r"a\tb\n"),
            (b"\0\xff\\'", r"\x00\xff\\\'"),
        ] {
            assert_eq!(selector.display_key(&RecordKey::new("shop", key).unwrap()), display_key);
            let is_text = display_key.as_bytes() == key;
            assert!(is_text || unescaped(display_key).as_deref() == Some(key), "{display_key}");
        }
    }

    #[test]
    fn options_name_a_record_in_any_scope() {
        for (scope, key, expected) in [
            (&b"shop"[..], &b"order 7"[..], "--scope 'shop' --key 'order 7'"),
            (b"", b"pay\0it's", r"--scope '' --key 'pay\x00it\'\''s'"),
            (&[0xf4; 16], b"7", "--scope '' --key 'f4f4f4f4f4f4f4f4f4f4f4f4f4f4f4f47'"),
        ] {
            assert_eq!(options(&RecordKey::new(scope, key).unwrap()), expected);
        }
    }

    /// Otherwise keys in a scope that is a number or a hash could not be evicted.
    #[test]
    fn binary_scope_round_trips_through_flags() {
        for scope in [&b"shop"[..], &7_u64.to_be_bytes(), &[0xf4; 32], b"a\\b", b"it's\n", b""] {
            let name = RecordKey::new(scope, "order 7").unwrap();
            let printed = escape_binary(scope);
            let expected = format!("--scope '{}' --key 'order 7'", printed.replace('\'', r"'\''"));
            assert_eq!(options(&name), expected);
            let selector = Selector::Scope(printed.into());
            assert!(selector.names(b"order 7").unwrap().contains(&name), "{expected}");
            assert!(selector.scopes().contains(&scope.to_vec()), "{expected}");
        }
    }

    #[test]
    fn server_name_is_split_into_scope_and_key() {
        let name = b"f4c062cebd957d46837a48c7aacdfbf17@shop.example";
        let selector = Selector::Scope(Vec::new());
        let names = selector.names(name).unwrap();
        assert_eq!((names[0].scope(), names[0].key()), (&b""[..], &name[..]));
        assert_eq!((names[1].scope()[0], names[1].key()), (0xf4, &b"7@shop.example"[..]));
        assert_eq!(selector.display_key(&names[1]).as_bytes(), name);
        assert_eq!(selector.names(b"order 7").unwrap().len(), 1);
        assert_eq!(
            selector.keys_at_any_host(&name[..33]),
            [(*names[1].scope().first_chunk().unwrap(), b"7".to_vec())]
        );
    }
}
