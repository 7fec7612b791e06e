//! The fields that are left out of a fingerprint because they change on a retry.
//!
//! Stored fingerprints depend on these lists. Only two canonical forms are tried: with the current
//! lists, and with [`ORIGINAL_TOKENS`] alone. A new entry in [`WORDS`] or [`OTHERS`] therefore
//! turns a retry across the upgrade into a 422, if its form has that field and another one that
//! only the current lists leave out. To add an entry, make `legacy/names.rs` also try the previous
//! lists.

use std::cell::Cell;

/// The tokens that all releases leave out of forms.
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

/// Substrings that identify a CSRF or CAPTCHA field, in any case. `token` and `nonce` aren't
/// listed, because payment services use them for cards.
const WORDS: [&str; 5] = ["csrf", "xsrf", "captcha", "antiforgery", "wpnonce"];

/// Tokens whose names contain none of [`WORDS`].
const OTHERS: [&str; 17] = [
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

/// Filters one payload, and records whether earlier releases would have filtered it differently.
pub(crate) struct LeftOut<'r> {
    /// The server's additional names, or `None` to filter as earlier releases did.
    chosen: Option<&'r [String]>,
    has_more: Cell<bool>,
}

impl<'r> LeftOut<'r> {
    pub fn with(chosen: &'r [String]) -> Self {
        Self { chosen: Some(chosen), has_more: Cell::new(false) }
    }

    pub fn legacy() -> Self {
        Self { chosen: None, has_more: Cell::new(false) }
    }

    /// Returns whether a field was left out that earlier releases included.
    pub fn has_more(&self) -> bool {
        self.has_more.get()
    }

    /// Returns whether the form field with this name is left out.
    pub(super) fn field(&self, whole: &[u8]) -> bool {
        // Some frameworks nest the token in a group, as in `order[_token]`.
        let inner = whole.strip_suffix(b"]").and_then(|name| name.rsplit(|&it| it == b'[').next());
        let name = inner.unwrap_or(whole);
        if ORIGINAL_TOKENS.iter().any(|it| it.as_bytes() == name) {
            return true;
        }
        let Some(chosen) = self.chosen else { return false };
        let has = |word: &&str| {
            name.windows(word.len()).any(|part| part.eq_ignore_ascii_case(word.as_bytes()))
        };
        self.noted(
            WORDS.iter().any(has)
                || OTHERS.iter().any(|it| it.as_bytes() == name)
                || chosen.iter().any(|it| [name, whole].contains(&it.as_bytes())),
        )
    }

    /// Removes the ignored members from canonical JSON.
    pub(super) fn members(&self, text: Vec<u8>) -> Vec<u8> {
        let Some(chosen) = self.chosen else { return text };
        let hashed = crate::http::call::depth_of_hashed_query(&text);
        if chosen.is_empty() && hashed.is_none() {
            return text;
        }
        without(&text, |name, depth| {
            let is_chosen = chosen.iter().any(|it| it.as_bytes() == name);
            self.noted(is_chosen || name == b"query" && hashed == Some(depth))
        })
    }

    fn noted(&self, is_left_out: bool) -> bool {
        self.has_more.set(self.has_more() || is_left_out);
        is_left_out
    }
}

/// Removes members from valid JSON without whitespace. `is_left_out` receives a member's name and
/// nesting depth.
fn without(text: &[u8], is_left_out: impl Fn(&[u8], usize) -> bool) -> Vec<u8> {
    let mut output = Vec::with_capacity(text.len());
    let (mut rest, mut depth) = (text, 0);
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
                skipped = is_left_out(&token[1..token.len() - 1], depth).then_some(depth);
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
    fn members_are_left_out_at_any_depth() {
        let chosen = ["at".to_owned()];
        for (text, rest) in [
            (r#"{"at":1}"#, "{}"),
            (r#"{"a":1,"at":2}"#, r#"{"a":1}"#),
            (r#"{"at":{"b":[1,{"c":"},"}]},"z":3}"#, r#"{"z":3}"#),
            (r#"[{"a":"at","at":"\"","z":{"at":[]}},"at"]"#, r#"[{"a":"at","z":{}},"at"]"#),
            (r#"{"a":"\\","b":"{","ats":1}"#, r#"{"a":"\\","b":"{","ats":1}"#),
        ] {
            let left_out = LeftOut::with(&chosen);
            assert_eq!(left_out.members(text.into()), rest.as_bytes(), "{text}");
            assert_eq!(left_out.has_more(), text != rest);
            assert_eq!(LeftOut::legacy().members(text.into()), text.as_bytes());
        }
    }

    /// A different card token means a different payment.
    #[test]
    fn what_only_looks_like_a_token_counts() {
        for name in ["stripeToken", "payment_method_nonce", "token", "card[token]", "reviewState"] {
            assert!(!LeftOut::with(&[]).field(name.as_bytes()), "{name}");
        }
    }
}
