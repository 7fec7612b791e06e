//! Resolves the flags of `inspect`, `evict` and `purge` to a store and its records.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Request;
use onceflight::http::Idempotency;
use onceflight::store::{self, Record, RecordKey, SqliteStore, Store};
use onceflight::{Error, ErrorKind, IdempotencyTable};

use super::args::RecordArgs;
use super::names::{self, RequestSelector, Selector};
use crate::command::{CommandError, require, secret};
use crate::run::slot;

/// Timeout for one request to the store.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Selection {
    pub store: Arc<dyn Store>,
    selector: Option<Selector>,
    pub key: Option<String>,
    pub response: bool,
    /// Whether the selection refers to the jobs of `run`.
    pub is_job_scope: bool,
    pub max: Option<usize>,
}

/// The operation on the selected records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Inspect,
    /// `inspect --unknown`
    ListUnknown,
    Evict,
    /// `evict --all`
    EvictScope,
    Purge,
}

impl Selection {
    pub fn new(args: RecordArgs, purpose: Operation) -> Result<Self, CommandError> {
        let RecordArgs { key, response, max, method, principal, aliases, unique_keys, .. } = args;
        let target = args.target.or(args.path);
        let mut scope = args.scope.map(String::into_bytes);
        let unknown = purpose == Operation::ListUnknown;
        let all = purpose == Operation::EvictScope;
        let is_named = target.is_some() || scope.is_some();
        let is_scope_alone = scope.is_some() && target.is_none() && key.is_none();
        require(!all || is_scope_alone, "--all evicts a whole scope; use it with --scope only")?;
        let store = args.store.resolve()?;
        // Without a scope or a request, the key names a job, and the default store may be used.
        let is_job_scope = !is_named
            && (key.is_some() || store.is_none() || purpose == Operation::Inspect)
            || target.is_none() && scope.as_deref() == Some(slot::SCOPE.as_bytes());
        let store = match store {
            Some(store) => store,
            None if is_job_scope => Some(slot::default_store()?)
                .filter(|url| url.strip_prefix("sqlite:").is_some_and(|it| Path::new(it).exists()))
                .ok_or_else(no_store)?,
            None => return Err(no_store()),
        };
        if is_job_scope {
            scope = Some(slot::SCOPE.into());
        }
        let why =
            "--unknown lists the keys of all callers; leave out --url, --path, --scope and --key";
        require(!unknown || !is_named && key.is_none(), why)?;
        if purpose != Operation::Purge && !unknown && !is_named && !is_job_scope {
            return Err(no_selector());
        }
        // Opening the store would create the file, and hide a mistyped path.
        if let Some(path) = store.strip_prefix("sqlite:")
            && !Path::new(path).exists()
        {
            return Err(CommandError::Run(format!("there is no file {path}").into()));
        }
        // An operator who only inspects may lack write permission.
        let store: Arc<dyn Store> = match purpose {
            Operation::Inspect | Operation::ListUnknown if store.starts_with("sqlite:") => {
                Arc::new(SqliteStore::open_to_read(&store)?)
            }
            _ => store::open(&store)?,
        };
        let selector = match target {
            Some(target) => {
                let mut request = Request::new(());
                (*request.method_mut(), *request.uri_mut()) = (method, target);
                let rules = (&*aliases, unique_keys, secret()?);
                Some(Selector::Request(
                    RequestSelector::new(
                        &store,
                        request,
                        principal.unwrap_or_default().as_bytes(),
                        rules,
                    )?
                    .into(),
                ))
            }
            None => scope.map(Selector::Scope),
        };
        Ok(Self { store, selector, key, response, is_job_scope, max })
    }

    pub fn selector(&self) -> Result<&Selector, CommandError> {
        self.selector.as_ref().ok_or_else(no_selector)
    }

    /// Returns the candidate records for which `exists` returns `true`. Returns `None` if `--key`
    /// was not given.
    pub fn records(
        &self,
        exists: impl Fn(&RecordKey) -> Result<bool, Error>,
    ) -> Result<Option<Vec<RecordKey>>, CommandError> {
        let selector = self.selector()?;
        let Some(key) = &self.key else { return Ok(None) };
        // The literal key is tried first, because a key may itself contain quotes.
        for key in [Some(key.clone().into_bytes()), self.unquoted(key)?, names::unescaped(key)] {
            let Some(key) = key else { continue };
            let mut found = Vec::new();
            for name in selector.names(&key)? {
                if !found.contains(&name) && exists(&name)? {
                    found.push(name);
                }
            }
            for (scope, key) in selector.keys_at_any_host(&key) {
                if !found.iter().any(|name| name.scope() == scope) {
                    let table = self.table(&scope)?;
                    let name = table.find(&key)?;
                    found.extend(table.look_up(name.key())?.map(|record| record.key));
                }
            }
            if found.is_empty()
                && let Some((scope, key)) = selector.cookie_callers(&key)
            {
                let table = self.table(&scope)?;
                match table.find(key) {
                    // This store cannot list records.
                    Err(error) if error.kind() == ErrorKind::Unsupported => {}
                    name => found.extend(table.look_up(name?.key())?.map(|record| record.key)),
                }
            }
            if !found.is_empty() {
                return Ok(Some(found));
            }
        }
        Ok(Some(Vec::new()))
    }

    /// Returns the key that a quoted `Idempotency-Key` value denotes.
    fn unquoted(&self, header: &str) -> Result<Option<Vec<u8>>, Error> {
        let request = Request::post("/").header("idempotency-key", header).body("");
        let request = request.ok().filter(|_| header.starts_with('"'));
        let Some(request) = request else { return Ok(None) };
        Ok(self.http()?.identify(&request).ok().flatten().map(|keyed| keyed.key.into_bytes()))
    }

    /// Returns the library's default HTTP rules over the store.
    pub fn http(&self) -> Result<Idempotency, Error> {
        Ok(Idempotency::new(self.table(b"")?))
    }

    pub fn table(&self, scope: &[u8]) -> Result<IdempotencyTable, Error> {
        IdempotencyTable::builder().scope(scope).over(Arc::clone(&self.store))
    }

    pub fn read(&self, key: &RecordKey) -> Result<Option<Record>, Error> {
        self.store.read(key, deadline())
    }
}

fn no_store() -> CommandError {
    CommandError::Usage("--store URL is required".into())
}

fn no_selector() -> CommandError {
    CommandError::Usage(
        "no records are selected; add --url, --path or --scope, or the --key of a job".into(),
    )
}

/// Returns the deadline for one store request.
pub fn deadline() -> Instant {
    Instant::now() + REQUEST_TIMEOUT
}
