//! The syntax of the proxy's settings file.
//!
//! Each line has a flag's name, with or without dashes, and optionally a value after whitespace or
//! `=`. A value may be enclosed in single or double quotes, which have no escapes. `#` starts a
//! comment. A line with two plausible meanings is rejected, because a misread cookie name can make
//! the proxy serve one user's page to another.
//!
//! This file depends only on `std`, so that `tests/fuzz/` can include it.

const QUOTES: [char; 2] = ['"', '\''];

/// Word processors and web pages replace ASCII quotes with these characters.
const TYPOGRAPHIC_QUOTES: [char; 9] = ['“', '”', '„', '‘', '’', '‚', '«', '»', '`'];

const NOT_UTF_8: &str = "the line is not valid UTF-8; save the file as UTF-8";

/// A flag's name without dashes, and its value.
pub type Entry<'t> = (&'t str, Option<&'t str>);

/// Splits a file at LF, CRLF or CR, and numbers the lines from 1.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.split('\n').flat_map(|line| line.trim_end_matches('\r').split('\r'));
    (1..).zip(lines)
}

/// Parses one line. Returns `None` for a blank line or a comment.
///
/// `is_free_text` tells whether a flag's value may contain `#`, as a file name or a password may.
pub fn parse_line(
    line: &str,
    is_free_text: impl Fn(&str) -> bool,
) -> Result<Option<Entry<'_>>, &'static str> {
    // Concatenated files have a byte order mark at the start of a later line.
    let line = line.trim_start_matches('\u{feff}').trim();
    if line.is_empty() || line.starts_with('#') {
        return Ok(None);
    }
    let name_end = line.find(|c: char| c.is_whitespace() || c == '=').unwrap_or(line.len());
    let (name, rest) = line.split_at(name_end);
    let name = name.trim_start_matches('-');
    if name.contains(char::REPLACEMENT_CHARACTER) {
        return Err(NOT_UTF_8);
    }
    if name.is_empty() {
        return Err("the line must start with the name of a flag");
    }
    let rest = rest.trim_start().strip_prefix('=').unwrap_or(rest);
    let value = match rest.trim_start().chars().next() {
        Some(quote) if QUOTES.contains(&quote) => Some(quoted(&rest.trim_start()[1..], quote)?),
        _ => unquoted(rest, is_free_text(name))?,
    };
    if value.is_some_and(|value| value.contains(char::REPLACEMENT_CHARACTER)) {
        return Err(NOT_UTF_8);
    }
    Ok(Some((name, value)))
}

/// Parses the text after an opening quote.
fn quoted(text: &str, quote: char) -> Result<&str, &'static str> {
    let (value, rest) = text.split_once(quote).ok_or("the closing quote is missing")?;
    let rest = rest.trim_start();
    if !rest.is_empty() && !rest.starts_with('#') {
        return Err("only a comment may follow the closing quote; write one value per line");
    }
    if quote == '"' && value.contains('\\') {
        return Err("escapes are not supported; use single quotes for a literal backslash");
    }
    Ok(value)
}

fn unquoted(text: &str, is_free_text: bool) -> Result<Option<&str>, &'static str> {
    let mut value = text;
    for (at, _) in text.match_indices('#') {
        let space_before = text[..at].ends_with(char::is_whitespace);
        let after = text[at..].trim_start_matches('#');
        let space_after = after.chars().next().is_none_or(char::is_whitespace);
        if space_before && (space_after || !is_free_text) {
            value = &text[..at];
            break;
        }
        if at == 0 || space_before || space_after || !is_free_text {
            return Err("this # could start a comment or belong to the value; \
                        put spaces around it, or quote the value");
        }
    }
    let value = value.trim();
    if value.starts_with('=') {
        Err("write only one = between the name and the value")
    } else if value.starts_with(TYPOGRAPHIC_QUOTES) {
        Err("use straight quotes (\" or ') around the value")
    } else if value.ends_with(QUOTES) && value.matches(QUOTES).count() % 2 == 1 {
        Err("the opening quote is missing")
    } else if value.ends_with([';', '\\']) {
        Err("remove the ; or \\ at the end of the line, or quote the value")
    } else if value.split_whitespace().any(|word| word.starts_with("--")) {
        Err("write one flag per line, or quote the value")
    } else {
        Ok(Some(value).filter(|value| !value.is_empty()))
    }
}

/// Formats an entry as a line, and quotes the value if it would otherwise be parsed differently.
pub fn format_line((name, value): Entry<'_>) -> String {
    let Some(value) = value else { return name.to_owned() };
    let plain = format!("{name} {value}");
    let quote = if value.contains('\'') { '"' } else { '\'' };
    let quoted = format!("{name} {quote}{value}{quote}");
    let round_trips = |line| parse_line(line, |_| false) == Ok(Some((name, Some(value))));
    if round_trips(&plain) || !round_trips(&quoted) { plain } else { quoted }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Option<Entry<'_>>, &'static str> {
        parse_line(line, |name| name == "store")
    }

    #[test]
    fn common_spellings_have_the_same_meaning() {
        for line in [
            "count-cookie sid",
            "  --count-cookie=sid\t",
            "count-cookie = sid",
            "count-cookie\u{a0}sid",
            "count-cookie sid  # the user's login; \"important\"",
            "count-cookie sid #logins",
            "count-cookie \"sid\"",
            "count-cookie='sid'# logins",
            "\u{feff}count-cookie sid",
        ] {
            assert_eq!(parse(line), Ok(Some(("count-cookie", Some("sid")))), "{line}");
        }
        assert_eq!(parse("via # for nginx"), Ok(Some(("via", None))));
        assert_eq!(parse(" # via"), Ok(None));
    }

    #[test]
    fn hash_can_be_part_of_a_value() {
        for (line, value) in [
            ("store redis://:a#b@host # cache", "redis://:a#b@host"),
            ("store 'sqlite:shop # 2.db'", "sqlite:shop # 2.db"),
            ("store sqlite:Ada's keys.db", "sqlite:Ada's keys.db"),
        ] {
            assert_eq!(parse(line), Ok(Some(("store", Some(value)))), "{line}");
            assert_eq!(parse(&format_line(("store", Some(value)))), parse(line));
        }
    }

    #[test]
    fn ambiguous_lines_are_rejected_with_the_cause() {
        for (line, cause) in [
            ("count-cookie sid#logins", "could start a comment"),
            ("store sqlite:shop #2.db", "could start a comment"),
            ("store=#main", "could start a comment"),
            ("store sqlite:keys.db# main", "could start a comment"),
            ("count-cookie \"sid", "closing quote is missing"),
            ("count-cookie sid\"", "opening quote is missing"),
            ("count-cookie 'a' 'b'", "one value per line"),
            ("count-cookie “sid”", "straight quotes"),
            ("count-cookie == sid", "only one ="),
            ("store sqlite:keys.db;", "remove the ;"),
            ("store sqlite:keys.db --at-most-once", "one flag per line"),
            ("store \"sqlite:a\\tb\"", "escapes"),
            ("store sqlite:k\u{fffd}se.db", "UTF-8"),
            ("\u{fffd}\u{fffd}#\0 \0a\0", "UTF-8"),
            ("= sid", "name of a flag"),
        ] {
            assert!(parse(line).is_err_and(|error| error.contains(cause)), "{line}");
        }
    }

    #[test]
    fn all_line_endings_are_counted_once() {
        let numbered: Vec<_> = lines("a\r\nb\rc\nd").collect();
        assert_eq!(numbered, [(1, "a"), (2, "b"), (3, "c"), (4, "d")]);
    }
}
