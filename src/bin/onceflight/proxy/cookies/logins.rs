//! The pages where people log in or out, by their paths.
//!
//! `--login-pages` changes two lists:
//!
//! | list | decides | the flag |
//! |-|-|-|
//! | [`FORMS`] | where a client gets another badge | adds to it |
//! | `LOGIN` in `src/http/rules.rs`, and in the flag's help | which redirects free a key (`src/http/answer/redirect.rs`) | replaces it (`setup.rs`) |

use super::SeenRequest;

/// Parts of the paths of login forms. A client that only gets the form keeps its badge.
const FORMS: &str = "login signin signon";

/// Parts of paths, or whole ones, where a GET logs people in or out. The client gets a new badge there, and a retry of its last order is
/// executed again. So `/payment/callback` isn't one. They are written as [`spelled`] returns them.
const BY_GET: &str = "logout oauth oauth2 signout sso /auth";

/// The login forms.
pub struct LoginPages(Vec<String>);

impl LoginPages {
    /// With the forms that the operator has named.
    pub fn new(named: &[String]) -> Self {
        Self(FORMS.split(' ').chain(named.iter().map(String::as_str)).map(spelled).collect())
    }

    /// Whether people log in or out by this request.
    pub fn contains(&self, seen: &SeenRequest, redirects: bool) -> bool {
        let path = seen.target.path();
        let parts: Vec<_> = path.split('/').map(spelled).filter(|part| !part.is_empty()).collect();
        let words: Vec<_> = path.split(['/', '-', '_', '.']).map(str::to_ascii_lowercase).collect();
        let is_one = |known: &str| match known.strip_prefix('/') {
            Some(_) => path.trim_end_matches('/') == known.trim_end_matches('/'),
            None => parts.iter().chain(&words).any(|it| it == known),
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
        let is_usual = match page[..] {
            // `GET /sessions` may be talks at a conference, and who books one has a key. `/apple-pay/session` is a payment's.
            ["session" | "sessions"] => seen.writes && !seen.has_key,
            // Where another site sends its users back: `/auth/google/callback`.
            ["auth", ref rest @ ..] => rest.contains(&"callback"),
            _ => false,
        };
        let enters = seen.writes || redirects;
        is_usual || BY_GET.split(' ').any(is_one) || enters && self.0.iter().any(|it| is_one(it))
    }
}

/// One spelling for a part of a path: `Log-in.php` is `login`. A whole path stays as it is.
fn spelled(page: &str) -> String {
    if page.starts_with('/') {
        return page.to_owned();
    }
    page.split('.').next().unwrap_or_default().replace(['-', '_'], "").to_ascii_lowercase()
}
