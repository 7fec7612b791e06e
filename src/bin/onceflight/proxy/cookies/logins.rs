//! The pages where people log in or out, by their paths.

use super::SeenRequest;

/// Parts of the paths of login forms. A client that only gets the form keeps its badge.
const FORMS: &str = "login signin signon";

/// Parts of paths, or whole ones, where a GET logs people in or out. The client gets a new badge there, and a retry of its last order is
/// executed again. So `/payment/callback` isn't one.
const BY_GET: &str = "logout oauth oauth2 signout sso /auth";

pub struct LoginPages {
    forms: Vec<String>,
    by_get: Vec<String>,
}

impl LoginPages {
    /// With the forms that the operator has named.
    pub fn new(named: &[String]) -> Self {
        Self {
            forms: FORMS.split(' ').chain(named.iter().map(String::as_str)).map(spelled).collect(),
            by_get: BY_GET.split(' ').map(spelled).collect(),
        }
    }

    /// Whether people log in or out by this request.
    pub fn contains(&self, seen: &SeenRequest, redirects: bool) -> bool {
        let path = seen.target.path();
        let parts: Vec<_> = path.split('/').map(spelled).filter(|part| !part.is_empty()).collect();
        let words: Vec<_> = path.split(['/', '-', '_', '.']).map(str::to_ascii_lowercase).collect();
        let is_one = |known: &String| match known.strip_prefix('/') {
            Some(_) => path.trim_end_matches('/') == known.trim_end_matches('/'),
            None => parts.contains(known) || words.contains(known),
        };
        let is_version =
            |part: &str| part.strip_prefix('v').is_some_and(|it| it.parse::<u8>().is_ok());
        // Two letters are a language.
        let leads = |part: &&str| {
            ["api", "users", "account", "admin"].contains(part)
                || part.len() == 2
                || is_version(part)
        };
        let page: Vec<_> = parts.iter().map(String::as_str).skip_while(leads).collect();
        let is_named = match page[..] {
            // `GET /sessions` may be talks at a conference, and who books one has a key. `/apple-pay/session` is a payment's.
            ["session" | "sessions"] => seen.writes && !seen.is_keyed,
            // Where another site sends its users back: `/auth/google/callback`.
            ["auth", ref rest @ ..] => rest.contains(&"callback"),
            _ => false,
        };
        let enters = seen.writes || redirects;
        is_named || self.by_get.iter().any(is_one) || enters && self.forms.iter().any(is_one)
    }
}

/// One spelling for a part of a path: `Log-in.php` is `login`. A whole path stays as it is.
fn spelled(page: &str) -> String {
    if page.starts_with('/') {
        return page.to_owned();
    }
    page.split('.').next().unwrap_or_default().replace(['-', '_'], "").to_ascii_lowercase()
}
