//! The form fields and JSON members that a fingerprint ignores. These are values that change on a
//! retry, such as CSRF tokens.
//!
//! Stored fingerprints depend on these lists. A request is compared with its record in only two
//! canonical forms: one ignores the fields in all current lists, and the other ignores only
//! [`ORIGINAL_TOKENS`]. A new entry in [`WORDS`] or [`NAMES`] can therefore cause a 422 for a
//! request that is sent before an upgrade and retried after it. This happens if the request has the
//! new field and also a field that is already in `WORDS` or `NAMES`. To add an entry, make
//! `legacy/names.rs` also try the previous lists.

use std::cell::Cell;

/// The form tokens that both canonical forms ignore.
const ORIGINAL_TOKENS: [&str; 9] = [
    "csrfmiddlewaretoken",
    "csrf_token",
    "authenticity_token",
    "_token",
    "_csrf",
    "__RequestVerificationToken",
    "_csrf_token",
    "_csrfToken",
    "_wpnonce",
];

/// Case-insensitive substrings that identify a CSRF or CAPTCHA field. `token` and `nonce` aren't
/// listed, because payment services use them for cards.
const WORDS: [&str; 5] = ["csrf", "xsrf", "captcha", "antiforgery", "wpnonce"];

/// The names of other CSRF, CAPTCHA and form state fields, which contain none of [`WORDS`].
const NAMES: [&str; 17] = [
    "cf-turnstile-response",              // Cloudflare
    "altcha",                             // ALTCHA
    "smart-token",                        // Yandex
    "__VIEWSTATE",                        // ASP.NET
    "__VIEWSTATEGENERATOR",               // ASP.NET
    "__EVENTVALIDATION",                  // ASP.NET
    "jakarta.faces.ViewState",            // JSF
    "javax.faces.ViewState",              // JSF
    "__anti-forgery-token",               // Ring
    "form_build_id",                      // Drupal
    "form_token",                         // Drupal
    "form_key",                           // Magento
    "SecurityID",                         // Silverstripe
    "sesskey",                            // Moodle
    "wpEditToken",                        // MediaWiki
    "woocommerce-process-checkout-nonce", // WooCommerce
    "woocommerce-pay-nonce",              // WooCommerce
];

/// Filters one payload, and records whether [`Self::minimal`] would have filtered it differently.
pub(crate) struct IgnoredFields<'r> {
    /// The server's additional names, or `None` to ignore only [`ORIGINAL_TOKENS`].
    custom: Option<&'r [String]>,
    has_new_fields: Cell<bool>,
}

impl<'r> IgnoredFields<'r> {
    pub fn with(custom: &'r [String]) -> Self {
        Self { custom: Some(custom), has_new_fields: Cell::new(false) }
    }

    pub fn minimal() -> Self {
        Self { custom: None, has_new_fields: Cell::new(false) }
    }

    /// Returns whether this filter has ignored a field that [`Self::minimal`] keeps.
    pub fn has_new_fields(&self) -> bool {
        self.has_new_fields.get()
    }

    /// Returns whether the form field with this name is ignored.
    pub(super) fn field(&self, whole: &[u8]) -> bool {
        // Some frameworks nest the token in a group, as in `order[_token]`.
        let inner = whole.strip_suffix(b"]").and_then(|name| name.rsplit(|&it| it == b'[').next());
        let name = inner.unwrap_or(whole);
        if ORIGINAL_TOKENS.iter().any(|it| it.as_bytes() == name) {
            return true;
        }
        let Some(custom) = self.custom else { return false };
        let has = |word: &&str| {
            name.windows(word.len()).any(|part| part.eq_ignore_ascii_case(word.as_bytes()))
        };
        self.track(
            WORDS.iter().any(has)
                || NAMES.iter().any(|it| it.as_bytes() == name)
                || custom.iter().any(|it| [name, whole].contains(&it.as_bytes())),
        )
    }

    /// Removes the ignored members from canonical JSON.
    pub(super) fn members(&self, text: Vec<u8>) -> Vec<u8> {
        let Some(custom) = self.custom else { return text };
        let hashed = crate::http::call::depth_of_hashed_query(&text);
        if custom.is_empty() && hashed.is_none() {
            return text;
        }
        remove_members(&text, |name, depth| {
            let is_custom = custom.iter().any(|it| it.as_bytes() == name);
            self.track(is_custom || name == b"query" && hashed == Some(depth))
        })
    }

    fn track(&self, is_ignored: bool) -> bool {
        self.has_new_fields.set(self.has_new_fields() || is_ignored);
        is_ignored
    }
}

/// Removes members from valid JSON without whitespace. `is_ignored` receives a member's name and
/// nesting depth.
fn remove_members(text: &[u8], is_ignored: impl Fn(&[u8], usize) -> bool) -> Vec<u8> {
    let mut output = Vec::with_capacity(text.len());
    let mut rest = text;
    let mut depth = 0;
    // The depth of the member that is being skipped.
    let mut skipped = None;
    while let Some(&first) = rest.first() {
        let (token, after) = rest.split_at(if first == b'"' { string_len(rest) } else { 1 });
        rest = after;
        if skipped == Some(depth) && matches!(first, b',' | b'}') {
            skipped = None;
        }
        match first {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            b'"' if skipped.is_none() && after.starts_with(b":") => {
                skipped = is_ignored(&token[1..token.len() - 1], depth).then_some(depth);
                if skipped.is_some() {
                    output.pop_if(|last| *last == b',');
                }
            }
            _ => {}
        }
        if skipped.is_none() && !(first == b',' && output.ends_with(b"{")) {
            output.extend_from_slice(token);
        }
    }
    output
}

/// Returns the length of the string at the start of `text`, including its quotes.
fn string_len(text: &[u8]) -> usize {
    let mut at = 1;
    while at < text.len() && text[at] != b'"' {
        at += 1 + usize::from(text[at] == b'\\');
    }
    text.len().min(at + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_ignored_at_any_depth() {
        let custom = ["at".to_owned()];
        for (text, rest) in [
            (r#"{"at":1}"#, "{}"),
            (r#"{"a":1,"at":2}"#, r#"{"a":1}"#),
            (r#"{"at":{"b":[1,{"c":"},"}]},"z":3}"#, r#"{"z":3}"#),
            (r#"[{"a":"at","at":"\"","z":{"at":[]}},"at"]"#, r#"[{"a":"at","z":{}},"at"]"#),
            (r#"{"a":"\\","b":"{","ats":1}"#, r#"{"a":"\\","b":"{","ats":1}"#),
        ] {
            let ignored = IgnoredFields::with(&custom);
            assert_eq!(ignored.members(text.into()), rest.as_bytes(), "{text}");
            assert_eq!(ignored.has_new_fields(), text != rest);
            assert_eq!(IgnoredFields::minimal().members(text.into()), text.as_bytes());
        }
    }

    /// A different card token means a different payment.
    #[test]
    fn payment_tokens_are_not_ignored() {
        for name in ["stripeToken", "payment_method_nonce", "token", "card[token]", "reviewState"] {
            assert!(!IgnoredFields::with(&[]).field(name.as_bytes()), "{name}");
        }
    }
}
