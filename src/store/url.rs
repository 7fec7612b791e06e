//! A store by its URL.

#[cfg(feature = "memcached")]
use std::any::Any;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

#[cfg(feature = "memcached")]
use super::MemcachedStore;
use super::{MemoryStore, Store};
use crate::error::{Error, ErrorKind};
use crate::platform::clock;

/// What opens a store by its whole URL, and how long the store may take to answer meanwhile; `None`: as long as
/// that store's `open` says.
type Open = fn(&str, Option<Duration>) -> Result<Arc<dyn Store>, Error>;

/// `None`: this build has no such store.
macro_rules! opener {
    ($feature:literal, $open:expr) => {{
        #[cfg(feature = $feature)]
        const OPEN: Option<Open> = Some(|url, timeout| Ok(Arc::new($open(url, timeout)?)));
        #[cfg(not(feature = $feature))]
        const OPEN: Option<Open> = None;
        OPEN
    }};
}

/// What the URLs of each store begin with, its feature, and what opens it.
#[rustfmt::skip] // a line a store
const STORES: &[(&[&str], &str, Option<Open>)] = &[
    (&["sqlite:"], "sqlite", opener!("sqlite", super::SqliteStore::open_within)),
    (&["postgres:", "postgresql:"], "postgres", opener!("postgres", super::PostgresStore::open_within)),
    (&["mysql:", "mariadb:", "mysql2:", "mysql+", "mariadb+"], "mysql", opener!("mysql", super::MysqlStore::open_within)),
    (&["redis:", "rediss:", "redis-cluster:", "rediss-cluster:", "redis+sentinel:", "rediss+sentinel:"], "redis", opener!("redis", super::RedisStore::open_within)),
    (&["memcached:", "memcacheds:"], "memcached", opener!("memcached", super::MemcachedStore::open_within)),
];

/// Opens a store: `sqlite:PATH`, `postgres://…`, `mysql://…`, `redis://…`, `redis-cluster://H:P,H:P`, `redis+sentinel://H:P,H:P?service=NAME`,
/// `memcached://H:P,H:P`; with TLS `rediss://…`, `rediss-cluster://…`, `memcacheds://…`.
///
/// # Errors
/// [`Unsupported`](ErrorKind::Unsupported): the build lacks that store's feature.
/// [`Invalid`](ErrorKind::Invalid): no such URL. [`Store`](ErrorKind::Store): it can't be reached, or
/// its schema can't be used.
///
/// ```no_run
/// use onceflight::IdempotencyTable;
///
/// let store = onceflight::store::open("redis://cache.internal")?;
/// let table = IdempotencyTable::over(store)?;
/// # Ok::<(), onceflight::Error>(())
/// ```
pub fn open(url: &str) -> Result<Arc<dyn Store>, Error> {
    open_within(url, None, Duration::ZERO, || None)
}

/// [`open`] for a table that has a `store_timeout`. A store that is still starting is waited for, and so is a server that is full,
/// unless there is one `already`.
pub(crate) fn open_within(
    url: &str,
    timeout: Option<Duration>,
    wait: Duration,
    already: impl Fn() -> Option<Arc<dyn Store>>,
) -> Result<Arc<dyn Store>, Error> {
    const PAUSE: Duration = Duration::from_millis(100);
    let until = clock::instant_after(wait);
    let full_until = clock::instant_after(timeout.unwrap_or(Duration::from_secs(5)));
    loop {
        match open_now(url, timeout) {
            Err(error) if error.is_full() && Instant::now() + PAUSE < full_until => {
                if let Some(store) = already() {
                    return Ok(store);
                }
                thread::sleep(PAUSE / 3);
            }
            Err(error) if error.is_away() && Instant::now() + PAUSE < until => thread::sleep(PAUSE),
            opened => {
                #[cfg(feature = "memcached")]
                if let Ok(store) = &opened
                    && let Some(store) = (&**store as &dyn Any).downcast_ref::<MemcachedStore>()
                {
                    // It can be opened before its servers are there.
                    store.wait_for_servers(until, timeout.unwrap_or(wait));
                }
                return opened;
            }
        }
    }
}

fn open_now(url: &str, timeout: Option<Duration>) -> Result<Arc<dyn Store>, Error> {
    if url == "memory:" {
        return Ok(Arc::new(MemoryStore::new()));
    }
    let is_for = |schemes: &[&str]| schemes.iter().any(|scheme| url.starts_with(scheme));
    let Some((schemes, feature, open)) = STORES.iter().find(|(schemes, ..)| is_for(schemes)) else {
        return Err(Error::new(
            ErrorKind::Invalid,
            "there is no store for this URL; write sqlite:PATH, postgres://…, mysql://…, redis://…, redis-cluster://…, redis+sentinel://… or memcached://…",
        ));
    };
    match open {
        Some(open) => open(url, timeout),
        None => Err(Error::new(
            ErrorKind::Unsupported,
            format!(
                "this build has no store for {}; build with the feature `{feature}`",
                schemes[0]
            ),
        )),
    }
}
