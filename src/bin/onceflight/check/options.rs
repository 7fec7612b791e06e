//! The command line of `check`.

use std::io::{self, Read};
use std::time::Duration;

use clap::{Args, Command};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method};

use crate::command::{self, CommandError, require};
use crate::net::Endpoint;
use crate::text_file;
use crate::units::time;

pub const KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The maximum number of concurrent requests.
const MAX_PARALLEL: usize = 100;

const AFTER_HELP: &str = "\
Example:
  onceflight check http://127.0.0.1:8080/orders --body '{\"item\":\"tea\"}'

Scenarios, each with its own Idempotency-Key:
  - the request, then the same request again
  - a different body with the same key
  - N concurrent copies of the request
  - a request whose connection closes before the response, then a retry
  - a POST or PATCH without a key

A server passes if it follows one column throughout:

  POST or PATCH     created-then-ok             draft standard
  first success     201                         any success
  repeated          200 with the same body      the first response
  concurrent        409 or the first response   409 or the first response
  different body    not executed                422
  without a key     400                         400, or keys are optional

PUT and DELETE need no key, and may return any success status both times.

Exit status:
  0 if the server passes, 1 if it fails or does not respond, 2 for an invalid
  command line.";

/// Test whether a server executes repeated requests once
///
/// This sends real requests, which the server executes. Point it at a test system of your own.
#[derive(Args)]
#[command(after_help = "This sends real requests. Use a test system of your own.")]
#[command(after_long_help = AFTER_HELP)]
pub struct CheckArgs {
    /// The endpoint, such as localhost:8080/orders
    url: String,
    /// POST, PATCH, PUT or DELETE
    #[arg(short = 'X', long, default_value = "POST")]
    method: Method,
    /// Add a header, as 'NAME: VALUE' (repeatable)
    #[arg(short = 'H', long = "header", value_name = "HEADER", value_parser = header)]
    headers: Vec<(HeaderName, HeaderValue)>,
    /// The request body
    #[arg(short = 'd', long, value_name = "TEXT", overrides_with = "body_file")]
    body: Option<String>,
    /// Read the body from a file, or from stdin with -
    #[arg(long, value_name = "FILE")]
    body_file: Option<String>,
    /// The body of the request that reuses a key
    ///
    /// By default, it is the request body with its last value changed.
    #[arg(long, value_name = "TEXT")]
    other_body: Option<String>,
    /// Concurrent requests, from 2 to 100
    #[arg(long, value_name = "N", default_value = "10")]
    parallel: usize,
    /// The timeout for each response
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "30s")]
    timeout: Duration,
}

pub fn command() -> Command {
    command::subcommand::<CheckArgs>("check", &[])
}

pub struct CheckOptions {
    pub url: String,
    pub server: Endpoint,
    pub method: Method,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
    pub other_body: Vec<u8>,
    pub parallel: usize,
    pub timeout: Duration,
}

impl CheckOptions {
    pub fn new(args: CheckArgs) -> Result<Self, CommandError> {
        let CheckArgs { url, method, headers, body, body_file, other_body, parallel, timeout } =
            args;
        let (url, server) = target(&url)?;
        let mut headers = HeaderMap::from_iter(headers);
        let body = match body_file {
            Some(path) => file(&path)?,
            None => body.unwrap_or_default().into_bytes(),
        };
        let takes_key =
            [Method::POST, Method::PATCH, Method::PUT, Method::DELETE].contains(&method);
        require(takes_key, "--method must be POST, PATCH, PUT or DELETE")?;
        require((2..=MAX_PARALLEL).contains(&parallel), "--parallel must be between 2 and 100")?;
        require(!timeout.is_zero(), "--timeout must be longer than 0")?;
        let other_body = other_body.map_or_else(|| alter_last_value(&body), String::into_bytes);
        require(other_body != body, "--other-body must differ from the body")?;
        if matches!(body.first(), Some(b'{' | b'[')) {
            let json = HeaderValue::from_static("application/json");
            headers.entry(CONTENT_TYPE).or_insert(json);
        }
        Ok(Self { url, server, method, headers, body, other_body, parallel, timeout })
    }
}

/// Parses a URL whose scheme is optional, as in `localhost:8080/orders`.
fn target(text: &str) -> Result<(String, Endpoint), CommandError> {
    let whole = if text.contains("://") { text.into() } else { format!("http://{text}") };
    let server =
        Endpoint::new(&whole, None).map_err(|why| CommandError::Usage(format!("{text}: {why}")))?;
    Ok((whole, server))
}

fn header(text: &str) -> Result<(HeaderName, HeaderValue), &'static str> {
    let (name, value) = text.split_once(':').ok_or("expected 'NAME: VALUE'")?;
    let name: HeaderName = name.trim().parse().map_err(|_| "the header's name is invalid")?;
    if name == KEY || name == "x-idempotency-key" {
        return Err("each scenario generates its own key");
    }
    if name == CONTENT_LENGTH {
        return Err("the length is computed from the body");
    }
    Ok((name, HeaderValue::from_str(value.trim()).map_err(|_| "the header's value is invalid")?))
}

fn file(path: &str) -> Result<Vec<u8>, CommandError> {
    let mut body = Vec::new();
    let read = match path {
        "-" => io::stdin().read_to_end(&mut body).map(|_| text_file::strip_bom(body)),
        path => text_file::read(path),
    };
    read.map_err(|error| CommandError::Usage(format!("--body-file: {path}: {error}")))
}

/// Changes the last value of a body: `{"cents":100}` becomes `{"cents":101}`, and `to=ada` becomes
/// `to=adb`.
fn alter_last_value(body: &[u8]) -> Vec<u8> {
    let position_of = |mark: &[u8]| body.windows(mark.len()).position(|window| window == mark);
    // In XML, the value to change ends before the first closing tag. In a multipart body, the value
    // ends before the boundary that follows the first part.
    let end = match body {
        [b'<', ..] => position_of(b"</"),
        [b'-', b'-', ..] => position_of(b"\r\n--"),
        _ => None,
    };
    let (head, tail) = body.split_at(end.unwrap_or(body.len()));
    let Some(last) = head.iter().rposition(u8::is_ascii_alphanumeric) else {
        return [head, b"{}", tail].concat();
    };
    for (word, other) in [("true", "false"), ("false", "true"), ("null", "0")] {
        if let Some(start) = head[..=last].strip_suffix(word.as_bytes()) {
            return [start, other.as_bytes(), &head[last + 1..], tail].concat();
        }
    }
    let mut other = body.to_vec();
    other[last] = match other[last] {
        end @ (b'9' | b'z' | b'Z') => end - 1,
        byte => byte + 1,
    };
    other
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_body_stays_well_formed() {
        for (body, other) in [
            (r#"{"cents":100}"#, r#"{"cents":101}"#),
            (r#"{"a":[9, "z"]}"#, r#"{"a":[9, "y"]}"#),
            (r#"{"a":true}"#, r#"{"a":false}"#),
            (r#"{"a":null }"#, r#"{"a":0 }"#),
            ("to=ada&cents=100", "to=ada&cents=101"),
            ("<a><b>1</b></a>", "<a><b>2</b></a>"),
            ("--x\r\n\r\none\r\n--x--\r\n", "--x\r\n\r\nonf\r\n--x--\r\n"),
            ("", "{}"),
        ] {
            assert_eq!(String::from_utf8(alter_last_value(body.as_bytes())).unwrap(), other);
        }
    }

    #[test]
    fn url_scheme_is_optional() {
        let target = |text| target(text).ok().map(|(_, server)| server.target.to_string());
        assert_eq!(target("localhost:80/a?b").as_deref(), Some("/a?b"));
        assert_eq!(target("http://[::1]:80").as_deref(), Some("/"));
        for wrong in ["ftp://a/", "http://", "http://u@a.example/", "a b"] {
            assert_eq!(target(wrong), None, "{wrong}");
        }
    }
}
