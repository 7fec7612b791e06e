//! Path patterns such as `/blog/*`.

use ::http::Uri;

/// Patterns in which `*` is a wildcard. A pattern with a `?` must also match the query.
#[derive(Clone, Debug, Default)]
pub(crate) struct Paths(Vec<String>);

impl Paths {
    pub fn add(&mut self, pattern: &str) {
        self.0.push(pattern.to_owned());
    }

    pub fn contains(&self, uri: &Uri) -> bool {
        let matches = |pattern: &String| match pattern.split_once('?') {
            Some((path, query)) => {
                matches(path, uri.path()) && matches(query, uri.query().unwrap_or(""))
            }
            None => matches(pattern, uri.path()),
        };
        self.0.iter().any(matches) && is_unambiguous(uri.path())
    }
}

fn matches(pattern: &str, path: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == path };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    let between = path.strip_prefix(start).and_then(|path| path.strip_suffix(end));
    let found = between.and_then(|between| {
        middle.split('*').try_fold(between, |left, part| Some(left.split_once(part)?.1))
    });
    found.is_some()
}

/// Returns whether a path is unambiguous. A server may resolve `/blog/..%2Faccount` or
/// `/account;/a.css` to `/account`.
fn is_unambiguous(path: &str) -> bool {
    let path = path.to_ascii_lowercase();
    let suspicious = ["/..", ";", "\\", "%00", "%23", "%25", "%2e", "%2f", "%3b", "%3f", "%5c"];
    !suspicious.iter().any(|pattern| path.contains(pattern))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_anything_except_path_traversal() {
        for (pattern, path, expected) in [
            ("/", "/", true),
            ("/", "/a", false),
            ("/blog/*", "/blog/", true),
            ("/blog/*", "/blog/2026/gr%C3%BCn", true),
            ("/blog/*", "/blog", false),
            ("/*/news/*.html", "/de/news/tea.html", true),
            ("/*/news/*.html", "/de/shop/tea.html", false),
            ("/", "/?p=7", true),
            ("/*?do=count", "/de/?do=count", true),
            ("/*?do=count", "/de/?do=buy", false),
            ("/a*a", "/a", false),
            ("/blog/*", "/blog/../account", false),
            ("/blog/*", "/blog/%2E%2E%2Faccount", false),
            ("/*.css", "/account;a.css", false),
        ] {
            let mut paths = Paths::default();
            paths.add(pattern);
            assert_eq!(paths.contains(&path.parse().unwrap()), expected, "{pattern} {path}");
        }
    }
}
