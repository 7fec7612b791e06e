//! A program that `old.sh` builds as an example of the first release.
//!
//! - `released write DIRECTORY` stores records and sessions in that directory and on any available
//!   servers. It also writes a text dump of how that release reads them.
//! - `released work URL SCOPE` runs a worker.

mod dump;
mod worker;

use std::error::Error;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, fs};

use onceflight::http::Idempotency;
use onceflight::session::{DurableSessions, Save, SessionBegin, SessionRequest};
use onceflight::store::{self, Claim, Claimed, Held, RecordKey, Release, Response, Store, Token};
use onceflight::IdempotencyTable;
use dump::hex;

type Done = Result<(), Box<dyn Error>>;

const FOREVER: Duration = Duration::MAX;

fn main() -> Done {
    let arguments: Vec<_> = env::args().collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [_, "write", directory] => write(Path::new(directory)),
        [_, "work", url, scope] => {
            worker::work(url, scope, Idempotency::builder());
            Ok(())
        }
        _ => Err("write DIRECTORY, or work URL SCOPE".into()),
    }
}

fn write(directory: &Path) -> Done {
    let file = format!("sqlite:{}", directory.join("records.db").display());
    for (name, url) in [
        ("sqlite", Ok(file.clone())),
        ("postgres", env::var("ONCEFLIGHT_TEST_POSTGRES")),
        ("redis", env::var("ONCEFLIGHT_TEST_REDIS")),
        ("memcached", env::var("ONCEFLIGHT_TEST_MEMCACHED")),
    ] {
        let Ok(url) = url else { continue };
        let url = url.split(',').next().expect("an address"); // Use only one memcached server.
        let keys = records(&*store::open(url)?)?;
        let store = store::open(url)?; // A new store has nothing cached.
        let mut lines = String::new();
        for key in &keys {
            let record = store.read(key, soon())?.ok_or("a record")?;
            lines += &format!("{}\n", dump::record(&record));
        }
        fs::write(directory.join(format!("{name}.records")), lines)?;
        match name {
            "redis" => fs::write(directory.join("redis.items"), redis(url)?)?,
            "memcached" => fs::write(directory.join("memcached.items"), memcached(url, &keys)?)?,
            _ => {}
        }
    }
    http(&file)?;
    sessions(directory)
}

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(10)
}

/// A lead whose lease never expires.
struct Lead<'s> {
    store: &'s dyn Store,
    key: RecordKey,
    held: Held,
}

impl Lead<'_> {
    fn complete(&self, status: i32, body: &[u8], ttl: Duration) -> Done {
        let response = Response::new(status, body);
        let _ = self.store.complete(&self.key, self.held, &response, ttl, soon())?;
        Ok(())
    }

    fn checkpoint(&self, data: &[u8]) -> Done {
        let _ = self.store.checkpoint(&self.key, self.held, data, soon())?;
        Ok(())
    }

    fn release(&self, release: Release) -> Done {
        let _ = self.store.release(&self.key, self.held, release, soon())?;
        Ok(())
    }
}

/// Writes records in every state and with unusual keys, and returns the keys that are readable.
fn records(store: &dyn Store) -> Result<Vec<RecordKey>, Box<dyn Error>> {
    let mut keys = Vec::new();
    let mut lead = |scope: &[u8], key: &[u8], print: Option<&[u8]>| -> Result<_, Box<dyn Error>> {
        let key = RecordKey::new(scope, key)?;
        let token = Token([b'T'; 16]); // The current version settles with this token.
        let claim = Claim {
            token,
            fingerprint: print,
            lease: None,
            keep: None,
            take_over: true,
            watch: false,
            following: None,
        };
        let Claimed::Lead(grant) = store.claim(&key, &claim, soon())? else {
            return Err("it isn't vacant".into());
        };
        if (key.scope(), key.key()) != dump::EXPIRED && !keys.contains(&key) {
            keys.push(key.clone());
        }
        Ok(Lead { store, key, held: Held { token, epoch: grant.epoch } })
    };
    let print = Some(&b"100 cents to Ada"[..]);
    let every_byte: Vec<u8> = (0..=255).collect();

    lead(b"shop", b"in progress", None)?;
    lead(b"shop", b"in progress, with all there is", print)?.checkpoint(&every_byte)?;
    lead(b"shop", b"lost", None)?.release(Release::Abandon)?;
    let lost = lead(b"shop", b"lost, with a checkpoint", print)?;
    lost.checkpoint(b"charged")?;
    lost.release(Release::Abandon)?;
    let released = lead(b"shop", b"released", print)?;
    released.checkpoint(b"half done")?;
    released.release(Release::Cancel { successor: true, keep: FOREVER })?;

    lead(b"shop", b"completed", None)?.complete(0, b"", FOREVER)?;
    lead(b"shop", b"completed, with all there is", print)?.complete(-7, &every_byte, FOREVER)?;
    lead(b"shop", b"completed at the third attempt", None)?.release(Release::Abandon)?;
    lead(b"shop", b"completed at the third attempt", None)?.release(Release::Abandon)?;
    lead(b"shop", b"completed at the third attempt", None)?.complete(i32::MAX, b"3", FOREVER)?;
    lead(dump::EXPIRED.0, dump::EXPIRED.1, None)?.complete(1, b"old", Duration::ZERO)?;

    let long = [b'l'; RecordKey::MAX_SCOPE];
    for (scope, key) in [(&b""[..], &b""[..]), (b"", b"a\0b"), (&every_byte, &every_byte), (&long, &long)] {
        lead(scope, key, Some(b""))?.complete(200, b"of a key of its kind", FOREVER)?;
    }
    Ok(keys)
}

/// Dumps one key and value per line, except for keys that are about to expire.
fn redis(url: &str) -> Result<String, Box<dyn Error>> {
    let mut server = redis::Client::open(url)?.get_connection()?;
    let mut keys: Vec<String> = redis::cmd("KEYS").arg("onceflight:*").query(&mut server)?;
    keys.sort();
    let mut lines = String::new();
    for key in keys {
        let left: i64 = redis::cmd("TTL").arg(&key).query(&mut server)?;
        let value: Vec<u8> = redis::cmd("GET").arg(&key).query(&mut server)?;
        if !(0..3600).contains(&left) {
            lines += &format!("{key} {}\n", hex(&value));
        }
    }
    Ok(lines)
}

/// Dumps the items of `keys` in the same format, because memcached cannot list them.
fn memcached(url: &str, keys: &[RecordKey]) -> Result<String, Box<dyn Error>> {
    let mut server = BufReader::new(TcpStream::connect(&url["memcached://".len()..])?);
    let mut lines = String::new();
    for key in keys {
        write!(server.get_mut(), "get onceflight:{}\r\n", key.id())?;
        let mut head = String::new();
        server.read_line(&mut head)?;
        let len: usize = head.trim().rsplit(' ').next().ok_or("a length")?.parse()?;
        let mut value = vec![0; len + b"\r\nEND\r\n".len()];
        std::io::Read::read_exact(&mut server, &mut value)?;
        lines += &format!("onceflight:{} {}\n", key.id(), hex(&value[..len]));
    }
    Ok(lines)
}

/// Stores responses through the HTTP middleware.
fn http(url: &str) -> Done {
    let table = IdempotencyTable::builder().ttl(FOREVER).max_response_len(1000).open(url)?;
    let idempotency = Idempotency::new(table);
    for (key, body) in dump::PAYMENTS {
        let response = idempotency.handle(dump::payment(key), |_| dump::receipt(body));
        assert_eq!(response.status(), 201);
    }
    Ok(())
}

struct Rows(String);

impl Save for Rows {
    type Error = onceflight::Error;

    fn put_table(&mut self, row: &[u8]) -> Result<(), onceflight::Error> {
        self.0 += &format!("table {}\n", hex(row));
        Ok(())
    }

    fn put_session(&mut self, client: &[u8], row: &[u8]) -> Result<(), onceflight::Error> {
        self.0 += &format!("{} {}\n", hex(client), hex(row));
        Ok(())
    }

    fn delete_session(&mut self, _: &[u8]) -> Result<(), onceflight::Error> {
        unreachable!("it is saved for the first time")
    }
}

/// Writes the same sessions as a snapshot, as rows and as a SQLite file.
fn sessions(directory: &Path) -> Done {
    let mut table = dump::limits().build()?;
    let mut file = DurableSessions::open(directory.join("sessions.db"), dump::limits())?;
    for (client, nonce) in [(&b"ada"[..], &b"nonce"[..]), (b"", b""), (&[255; 255], &[0; 255])] {
        let life = table.register(client, nonce, 5)?;
        assert_eq!(life, file.register(client, nonce, 5)?);
        for (seq, digest, reply) in [(3, None, &b"three"[..]), (1, Some([1; 16]), b""), (2, None, &[0; 21])] {
            let request = SessionRequest::new(client, life, seq);
            let request = digest.map_or(request, |digest| request.digest(digest));
            assert_eq!(table.begin(&request, 10)?, SessionBegin::Lead);
            let _ = table.record(&request, -7, reply); // The last reply becomes a tombstone.
            let _ = file.apply(&request, 10, |_| Ok::<_, onceflight::Error>((-7, reply)));
        }
    }
    let request = SessionRequest::implicit(b"implicit", 1);
    table.apply(&request, 20, || (1, "one"))?;
    file.apply(&request, 20, |_| Ok::<_, onceflight::Error>((1, "one")))?;
    let text = dump::sessions(&table);
    assert_eq!(text, dump::sessions(file.sessions()?));
    fs::write(directory.join("sessions.told"), text)?;
    fs::write(directory.join("sessions.snapshot"), hex(&table.freeze()?.to_bytes()) + "\n")?;
    let mut rows = Rows(String::new());
    table.save(&mut rows)?;
    fs::write(directory.join("sessions.rows"), rows.0)?;
    Ok(())
}
