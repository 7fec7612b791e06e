//! Tests against fake Redis servers, for replies and timings that a real one cannot be made to
//! produce.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use onceflight::store::{self, Heard, RecordKey};

use crate::harness::*;

/// Starts a server that handles each command with `reply`, until that ends the connection.
fn server(reply: impl Fn(&str, &mut TcpStream) -> bool + Send + Sync + 'static) -> Client {
    Client(store::open(&serve("redis_version:7.0.0", reply)).expect("a store"))
}

/// Starts a server with this INFO reply, and returns its URL.
fn serve(
    info: &'static str,
    reply: impl Fn(&str, &mut TcpStream) -> bool + Send + Sync + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("redis://{}", listener.local_addr().expect("its address"));
    let reply = Arc::new(reply);
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let reply = Arc::clone(&reply);
            thread::spawn(move || {
                let mut out = stream.try_clone().expect("a file descriptor");
                let mut commands = BufReader::new(stream);
                while let Some(command) = command(&mut commands) {
                    let fine = match command.as_str() {
                        "INFO" => write!(out, "${}\r\n{info}\r\n", info.len()).is_ok(),
                        "PING" => out.write_all(b"+PONG\r\n").is_ok(),
                        other => reply(other, &mut out),
                    };
                    if !fine {
                        break;
                    }
                }
            });
        }
    });
    url
}

/// Reads the next command and returns its name.
fn command(from: &mut impl BufRead) -> Option<String> {
    let number = |from: &mut dyn BufRead| -> Option<usize> {
        let mut line = String::new();
        from.read_line(&mut line).ok()?;
        line.get(1..)?.trim().parse().ok()
    };
    let mut words = Vec::new();
    for _ in 0..number(from)? {
        let mut word = vec![0; number(from)? + 2];
        from.read_exact(&mut word).ok()?;
        words.push(String::from_utf8_lossy(&word[..word.len() - 2]).into_owned());
    }
    words.into_iter().next()
}

fn key() -> RecordKey {
    RecordKey::new("s", "k").expect("short")
}

/// An unreported eviction policy is not assumed to be safe, but the URL can accept it.
#[test]
fn unsafe_server_is_rejected_unless_allowed() {
    let refused = [
        // Redis Enterprise sends this reply for every policy.
        ("redis_version:7.0.0\r\nused_memory:1000", "eviction=allow"),
        ("redis_version:7.0.0\r\nused_memory:1\r\nmaxmemory_policy:volatile-lru", "eviction=allow"),
        // A KeyDB active replica sends this reply.
        ("redis_version:6.3.4\r\nrole:active-replica\r\nmaxmemory:0", "active-replica=allow"),
    ];
    for (info, accepted) in refused {
        let url = serve(info, |_, _| false);
        let error = store::open(&url).expect_err(info);
        assert!(error.to_string().contains(accepted), "{error}");
        store::open(&format!("{url}?{accepted}")).expect(info);
    }
    let fine = ["maxmemory:0\r\nused_memory:1", "maxmemory_policy:noeviction\r\nused_memory:1"];
    for info in fine {
        store::open(&serve(info, |_, _| false)).expect(info);
    }
}

/// A per-read timeout would restart with each byte.
#[test]
fn trickling_reply_ends_at_the_deadline() {
    let store = server(|_, out| {
        let mut fine = out.write_all(b"$40000\r\n").is_ok();
        while fine {
            thread::sleep(Duration::from_millis(1));
            fine = out.write_all(b"x").is_ok();
        }
        false
    });
    let deadline = Instant::now() + SHORT;
    failed(store.0.read(&key(), deadline));
    assert!(deadline.elapsed() < MAX_WAIT / 2, "{:?} late", deadline.elapsed());
}

#[test]
fn invalid_protocol_is_an_error() {
    let garbage: [&[u8]; 6] = [
        b"HTTP/1.1 400 Bad Request\r\n\r\n",
        b"_7",
        b"$3\r\nab",
        b":1\r\n",
        b"+OK\r\n",
        b"*1\r\n*0\r\n",
    ];
    for garbage in garbage {
        let store = server(move |_, out| out.write_all(garbage).is_err());
        failed(store.0.read(&key(), soon()));
        failed(store.0.claim(&key(), &claim(), soon()));
    }
}

/// After a failover, existing connections lead to a replica, while the address leads to the new
/// primary.
#[test]
fn reconnects_after_demotion_to_replica() {
    let first = OnceLock::new();
    let store = server(move |_, out| {
        let peer = out.peer_addr().expect("its address");
        let readonly = "-READONLY You can't write against a read only replica.\r\n";
        let reply = if *first.get_or_init(|| peer) == peer { readonly } else { "$-1\r\n" };
        out.write_all(reply.as_bytes()).is_ok()
    });
    assert!(store.read(&key()).is_none());
}

/// Undecided records must be listed even if the operator's clock is behind the server's.
#[test]
fn undecided_uses_the_servers_clock() {
    const AGO: Duration = Duration::from_secs(60);
    let here = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    let ended = here + Duration::from_secs(3600);
    let there = ended + AGO;
    let ended = u64::try_from(ended.as_micros()).expect("soon");
    let store = server(move |command, out| {
        let bytes = |it: &[u8]| [format!("${}\r\n", it.len()).as_bytes(), it, b"\r\n"].concat();
        let id = key().id().to_string();
        let reply = match command {
            "SCAN" => {
                let name = format!("onceflight:{{{}}}:{id}", &id[..2]);
                [b"*2\r\n$1\r\n0\r\n*1\r\n".to_vec(), bytes(name.as_bytes())].concat()
            }
            "TIME" => {
                let seconds = there.as_secs().to_string();
                [b"*2\r\n".to_vec(), bytes(seconds.as_bytes()), bytes(b"0")].concat()
            }
            // The header of a record that never expires.
            "GETRANGE" => {
                let lease = [ended.to_le_bytes(), (-1_i64).to_le_bytes()].concat();
                bytes(&[&b"2P0"[..], &[0; 44], &lease].concat())
            }
            // The complete record.
            _ => {
                let name = bytes(b"\x01\0\0\0sk");
                let rest = b"$0\r\n\r\n$1\r\nP\r\n:1\r\n:1\r\n:0\r\n$-1\r\n:0\r\n$-1\r\n";
                [&b"*9\r\n"[..], &name, rest].concat()
            }
        };
        out.write_all(&reply).is_ok()
    });
    let found = store.0.undecided(10, soon()).expect("a list");
    assert_eq!(found.iter().map(|it| &it.key).collect::<Vec<_>>(), [&key()]);
    let since = found[0].since.expect("a time");
    assert!(since + Duration::from_secs(1) >= AGO && since < AGO + MAX_WAIT, "{since:?}");
}

/// A fragmented notification is neither lost nor misparsed.
#[test]
fn fragmented_notification_is_reassembled() {
    let (resume, wait) = mpsc::channel::<()>();
    let wait = Mutex::new(wait);
    let id = key().id().to_string();
    let store = server(move |_, out| {
        let subscribed = b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n";
        let message = format!("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$32\r\n{id}\r\n");
        let mut fine = out.write_all(subscribed).is_ok();
        for chunk in message.repeat(2).as_bytes().chunks(17) {
            fine &=
                wait.lock().expect("the only one").recv().is_ok() && out.write_all(chunk).is_ok();
        }
        fine
    });
    let mut listener = store.listen();
    let mut received = Vec::new();
    let mut chunk_count = 0;
    while received.len() < 2 {
        let before = received.len();
        listener
            .wait(Instant::now() + Duration::from_millis(1), &mut |it| received.push(it))
            .expect("a notification");
        if received.len() == before && resume.send(()).is_ok() {
            chunk_count += 1;
        }
    }
    assert_eq!(received, [Heard::Record(key().id()); 2]);
    assert!(chunk_count > 2);
}
