//! Text dumps of records and sessions. The current version must produce the dump that the first
//! release produced.

use std::fmt::Write;
use std::time::Duration;

use http::{HeaderValue, Request};
use onceflight::SessionTable;
use onceflight::session;
use onceflight::store::{Record, Response};

/// The scope and key of a completed record that has expired.
pub const EXPIRED: (&[u8], &[u8]) = (b"shop", b"expired");

/// Longer durations count as "never", because stores represent that in different ways.
const AGES: Duration = Duration::from_hours(10 * 365 * 24);

/// Formats a record as one line.
pub fn record(record: &Record) -> String {
    let Record { key, state, fingerprint, epoch, attempt, lease_left, expires_in, .. } = record;
    let time = |time: &Option<Duration>| match time {
        Some(time) if *time < AGES => format!("{time:?}"),
        _ => "never".into(),
    };
    format!(
        "{} {} {state:?} fingerprint {} epoch {epoch} attempt {attempt} lease ends {} expires {} response {} checkpoint {}",
        hex(key.scope()),
        hex(key.key()),
        fingerprint.as_deref().map_or("none".into(), hex),
        time(lease_left),
        time(expires_in),
        record.response.as_ref().map_or("none".into(), response),
        record.checkpoint.as_deref().map_or("none".into(), hex),
    )
}

fn response(response: &Response) -> String {
    format!("{} {}", response.status(), hex(response.data()))
}

/// Formats each session and each of its replies as one line.
pub fn sessions(table: &SessionTable) -> String {
    let (count, now, bytes) = (table.len(), table.now_ms(), table.response_bytes());
    let mut text = format!("{count} sessions at {now}, {bytes} bytes of responses\n");
    for it in table.sessions() {
        let client = hex(it.client);
        let (life, used, floor) = (it.incarnation, it.last_used_ms, it.floor);
        let (replies, bytes) = (it.replies, it.bytes);
        writeln!(
            text,
            "{client} {life} used {used} from {floor} on, {replies} replies, {bytes} bytes"
        )
        .expect("memory");
        for seq in 1..=6 {
            let result = match table.peek(it.client, life, seq) {
                Ok(None) => "unknown".into(),
                Ok(Some(reply)) => response(&reply),
                Err(error) => format!("{:?}", error.kind()),
            };
            writeln!(text, "{client} {life} {seq}: {result}").expect("memory");
        }
    }
    text
}

/// Returns the limits of the session fixtures, which a session file must be opened with.
pub fn limits() -> session::Builder {
    SessionTable::builder()
        .max_sessions(9)
        .window(5)
        .timeout_ms(1000)
        .max_response_len(20)
        .max_session_bytes(50)
        .max_bytes(200)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold("x".into(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("memory");
        text
    })
}

pub fn unhex(text: &str) -> Vec<u8> {
    let digits = text.strip_prefix('x').expect("hexadecimal digits").as_bytes();
    let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).expect("ASCII"), 16);
    digits.chunks(2).map(|pair| byte(pair).expect("a byte")).collect()
}

/// The HTTP idempotency keys and their response bodies. The second body is too large to store.
pub const PAYMENTS: [(&str, &[u8]); 2] = [("4f2c81", b"paid \xff\0"), ("too large", &[b'.'; 2000])];

pub fn payment(key: &str) -> Request<&'static str> {
    let request =
        Request::post("/payments?from=ada").header("idempotency-key", format!("\"{key}\""));
    request.header("authorization", "Bearer ada").body("100 cents to Bob").expect("a request")
}

pub fn receipt(body: &[u8]) -> http::Response<Vec<u8>> {
    let latin = HeaderValue::from_bytes(b"caf\xe9").expect("a value");
    let response =
        http::Response::builder().status(201).header("x-repeated", "1").header("x-repeated", "2");
    response.header("x-latin", latin).body(body.to_vec()).expect("a response")
}
