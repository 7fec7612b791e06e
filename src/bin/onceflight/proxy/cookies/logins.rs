//! Recognises login and logout pages by their paths.
//!
//! `--login-pages` affects two lists:
//!
//! | List | Decides | Effect of the flag |
//! |-|-|-|
//! | [`LOGIN_FORMS`] | where a client ID is replaced | adds to the list |
//! | `LOGIN` in `src/http/rules.rs`, also quoted in the flag's help | which redirects release a key | replaces the list (`setup.rs`) |

use super::SeenRequest;

/// Path segments of login forms. A client that only fetches the form keeps its client ID.
const LOGIN_FORMS: &str = "login signin signon";

/// The pages on which a GET logs a user in or out. Each entry is a path segment or a whole path, in
/// the form that [`normalize`] returns. The client ID is replaced on these pages, so a later retry
/// of the client's last order would be executed again. For that reason the list must not match
/// `/payment/callback`.
const GET_LOGIN_PAGES: &str = "logout oauth oauth2 signout sso /auth";

/// The normalized paths of the login forms.
pub struct LoginPages(Vec<String>);

impl LoginPages {
    /// Combines the default forms with the configured ones.
    pub fn new(named: &[String]) -> Self {
        Self(
            LOGIN_FORMS.split(' ').chain(named.iter().map(String::as_str)).map(normalize).collect(),
        )
    }

    /// Returns whether this request logs a user in or out.
    pub fn contains(&self, seen: &SeenRequest, redirects: bool) -> bool {
        let path = seen.target.path();
        let parts: Vec<_> =
            path.split('/').map(normalize).filter(|part| !part.is_empty()).collect();
        let words: Vec<_> = path.split(['/', '-', '_', '.']).map(str::to_ascii_lowercase).collect();
        let matches_page = |page: &str| match page.strip_prefix('/') {
            Some(_) => path.trim_end_matches('/') == page.trim_end_matches('/'),
            None => parts.iter().chain(&words).any(|it| it == page),
        };
        let is_version =
            |part: &str| part.strip_prefix('v').is_some_and(|it| it.parse::<u8>().is_ok());
        // A segment of two letters is a language code.
        let is_prefix = |part: &&str| {
            ["api", "users", "account", "admin"].contains(part)
                || part.len() == 2
                || is_version(part)
        };
        let page: Vec<_> = parts.iter().map(String::as_str).skip_while(is_prefix).collect();
        let is_common_login = match page[..] {
            // A write to `/session` or `/sessions` is a login unless it has an idempotency key.
            // With a key, the request probably does something else, such as booking a conference
            // session. Longer paths such as `/apple-pay/session` are not logins.
            ["session" | "sessions"] => seen.writes && !seen.has_key,
            // This matches OAuth callbacks such as `/auth/google/callback`.
            ["auth", ref rest @ ..] => rest.contains(&"callback"),
            _ => false,
        };
        let submits = seen.writes || redirects;
        is_common_login
            || GET_LOGIN_PAGES.split(' ').any(matches_page)
            || submits && self.0.iter().any(|it| matches_page(it))
    }
}

/// Normalizes a path segment, so that `Log-in.php` becomes `login`. A whole path is unchanged.
fn normalize(page: &str) -> String {
    if page.starts_with('/') {
        return page.to_owned();
    }
    page.split('.').next().unwrap_or_default().replace(['-', '_'], "").to_ascii_lowercase()
}
