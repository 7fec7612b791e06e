//! Chooses the format of a rejection. A client gets a page if it prefers HTML to JSON, as a browser
//! does when it navigates or submits a form. Programs accept `*/*` or JSON, and get a problem
//! document.

use crate::header_fields::{split_once, weighted};

/// The format of a rejection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Format {
    /// A problem document.
    #[default]
    Document,
    Page,
}

impl Format {
    pub fn content_type(self) -> &'static str {
        match self {
            Self::Document => "application/problem+json",
            Self::Page => "text/html; charset=utf-8",
        }
    }

    /// Chooses the format from an `Accept` header.
    pub fn preferred(accept: &[u8]) -> Self {
        let [page, json, problem] =
            [("text", "html"), ("application", "json"), ("application", "problem+json")]
                .map(|(kind, subtype)| preference(accept, kind, subtype));
        if page.0 > 0 && page > json.max(problem) { Self::Page } else { Self::Document }
    }
}

/// A client's preference for a media type: its weight in thousandths, and the specificity of the
/// matching range.
type Preference = (u16, u8);

/// Returns the preference for a media type. The most specific range applies (RFC 9110, 12.5.1).
fn preference(accept: &[u8], kind: &str, subtype: &str) -> Preference {
    let matches = weighted::parse(accept)
        .filter_map(|range| Some((specificity(range.name(), kind, subtype)?, range.weight)));
    matches.max().map_or((0, 0), |(specificity, weight)| (weight, specificity))
}

/// Returns how many parts of a media type a range names, or `None` if the range doesn't match it.
fn specificity(range: &[u8], kind: &str, subtype: &str) -> Option<u8> {
    let (range_kind, range_subtype) = split_once(range, b'/');
    match (range_kind, range_subtype?) {
        (b"*", b"*") => Some(0),
        _ if !range_kind.eq_ignore_ascii_case(kind.as_bytes()) => None,
        (_, b"*") => Some(1),
        (_, name) => name.eq_ignore_ascii_case(subtype.as_bytes()).then_some(2),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn browsers_get_pages_and_programs_documents() {
        for (accept, is_page) in [
            (
                "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,*/*;q=0.8",
                true,
            ), // Firefox
            (
                "text/html,application/xhtml+xml,application/xml;q=0.9,image/apng,*/*;q=0.8,application/signed-exchange;v=b3;q=0.7",
                true, // Chrome
            ),
            ("text/html, application/xhtml+xml, */*", true), // Internet Explorer
            ("text/html, */*; q=0.01", true),                // jQuery for HTML
            ("TEXT/HTML", true),
            ("text/*", true),
            ("text/html; charset=utf-8; Q = 0.5, application/json;q=0.4", true),
            ("", false),
            ("*/*", false), // curl, fetch, requests
            ("application/json", false),
            ("application/json, text/plain, */*", false), // axios
            ("application/json, text/javascript, */*; q=0.01", false),
            ("application/problem+json, text/html;q=0.9", false),
            ("text/html, application/json", false),
            ("text/html;q=0, */*", false),
            ("text/html;q=0", false),
            ("image/avif,image/webp,*/*;q=0.8", false),
            ("nonsense; text/html", false),
        ] {
            assert_eq!(Format::preferred(accept.as_bytes()) == Format::Page, is_page, "{accept}");
        }
        assert_eq!(Format::preferred(b"text/html\xff"), Format::Document);
    }
}
