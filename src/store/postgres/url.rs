//! Splits a connection string into names and values, which `parameters` interprets.
//!
//! Both of libpq's forms are supported: `NAME=VALUE NAME=VALUE`, and
//! `postgres://USER:PASSWORD@HOST:PORT,HOST:PORT/DATABASE?NAME=VALUE&NAME=VALUE`.

use percent_encoding::percent_decode_str;

use crate::store::net::hosts::split_port;

pub(super) type Parameter = (String, String);

/// Returns the parameters in order, or `None` if the string is malformed.
pub(super) fn read(text: &str) -> Option<Vec<Parameter>> {
    match text.split_once("://") {
        Some((_, rest)) => read_url(rest),
        None => read_keywords(text),
    }
}

fn read_url(rest: &str) -> Option<Vec<Parameter>> {
    let mut named = Vec::new();
    let mut add = |name: &str, value: &str| {
        let value = decoded(value)?;
        if !value.is_empty() {
            named.push((name.to_owned(), value));
        }
        Some(())
    };
    let (login, rest) = split_login(rest);
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    add("user", user)?;
    add("password", password)?;
    let (rest, parameters) = rest.split_once('?').unwrap_or((rest, ""));
    let (hosts, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (hosts, ports): (Vec<_>, Vec<_>) =
        hosts.split(',').map(split_port).collect::<Option<Vec<_>>>()?.into_iter().unzip();
    add("host", &hosts.join(","))?;
    if ports.iter().any(|port| !port.is_empty()) {
        add("port", &ports.join(","))?;
    }
    add("dbname", database)?;
    for parameter in parameters.split('&').filter(|it| !it.is_empty()) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        named.push((decoded(name)?, decoded(value)?));
    }
    Some(named)
}

/// Splits off the credentials before the first `@`. The split tolerates an unescaped `?` or `/` in
/// the password, and an `@` in a query parameter.
pub(super) fn split_login(rest: &str) -> (&str, &str) {
    match rest.split_once('@') {
        Some((login, after)) if !login.split_once('/').is_some_and(|(_, it)| it.contains('?')) => {
            (login, after)
        }
        _ => ("", rest),
    }
}

fn decoded(text: &str) -> Option<String> {
    percent_decode_str(text).decode_utf8().ok().map(Into::into)
}

fn read_keywords(text: &str) -> Option<Vec<Parameter>> {
    let mut named = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let (name, after) = rest.split_once('=')?;
        let (value, after) = value(after.trim_start())?;
        named.push((name.trim_end().to_owned(), value));
        rest = after.trim_start();
    }
    Some(named)
}

/// Parses the value at the start of `text`, and returns it with the remaining text.
fn value(text: &str) -> Option<(String, &str)> {
    let quoted = text.starts_with('\'');
    let mut value = String::new();
    let mut rest = text.char_indices().skip(usize::from(quoted));
    while let Some((at, char)) = rest.next() {
        match char {
            '\\' => value.push(rest.next()?.1),
            '\'' if quoted => return Some((value, &text[at + 1..])),
            _ if !quoted && char.is_whitespace() => return Some((value, &text[at..])),
            _ => value.push(char),
        }
    }
    (!quoted).then_some((value, ""))
}

/// Quotes and escapes a value for the `NAME=VALUE` form.
pub(super) fn quoted(value: &str) -> String {
    format!("'{}'", value.replace('\\', r"\\").replace('\'', r"\'"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(text: &str) -> Option<String> {
        let pairs = read(text)?.into_iter().map(|(name, value)| format!("{name}={value}"));
        Some(pairs.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn parses_url_and_keyword_forms() {
        for (text, expected) in [
            ("postgres://", ""),
            ("postgres:///shop", "dbname=shop"),
            ("postgres://host", "host=host"),
            (
                "postgresql://me:p%40ss@host:1/db",
                "user=me password=p@ss host=host port=1 dbname=db",
            ),
            ("postgres://me:wh?t@host", "user=me password=wh?t host=host"),
            ("postgres://me:a/b@host/db?a=b", "user=me password=a/b host=host dbname=db a=b"),
            ("postgres://host/db?application_name=a@b", "host=host dbname=db application_name=a@b"),
            ("postgres://a,[::1]:2/db", "host=a,::1 port=,2 dbname=db"),
            ("postgres://%2Frun%2Fsocket/db?sslcrl=", "host=/run/socket dbname=db sslcrl="),
            (r"host = a  dbname='my \'db\''", "host=a dbname=my 'db'"),
            (r"user=a\ b", "user=a b"),
        ] {
            assert_eq!(named(text).as_deref(), Some(expected), "{text}");
        }
        for wrong in
            ["postgres://[::1", "postgres://[::1]2", "postgres://%ff", "host", "host='a", "a\\"]
        {
            assert_eq!(named(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn quoting_round_trips() {
        for text in ["", "a b", r"it's a \ b\"] {
            let read = read(&format!("a={} b=c", quoted(text))).unwrap();
            assert_eq!(read[0].1, text);
        }
    }
}
