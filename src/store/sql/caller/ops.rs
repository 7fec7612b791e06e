//! Dispatches operations by name, parses their arguments and encodes their results. Durations are
//! in milliseconds.

use std::time::Duration;

use super::leads::{ALIAS_SCOPE, Alias, AuxRow, ClaimRequest, Lead, Outcome, Settlement};
use super::recovery::RecoveryOutcome;
use super::{Caller, NamedValues, OperationFuture, SqlValue, named, tables};
use crate::error::{Error, ErrorKind};
use crate::store::{Held, RecordId, RecordKey, Response, Token};

/// Parses the arguments of an operation and returns its future, not yet polled.
pub(super) type Operation = fn(Caller, &mut Arguments) -> Result<OperationFuture, Error>;

const OPERATIONS: [(&str, Operation); 21] = [
    ("tables", |db, _| without_results(async move { tables::create(&db).await })),
    ("claim", claim),
    ("settle", settle),
    ("purge", |db, _| without_results(async move { db.purge().await })),
    ("has_tables", |db, _| with_done_flag(async move { tables::exist(&db).await })),
    ("find", find),
    ("withdraw", withdraw),
    ("renew", renew),
    ("mark", mark),
    ("recover", recover),
    ("undecided", undecided),
    ("decide", decide),
    ("note", note),
    ("completed", completed),
    ("release", release),
    ("release_with_summary", release_with_summary),
    ("last_lead", last_lead),
    ("drop_answers", replace_responses),
    ("get_row", get_row),
    ("put_row", put_row),
    ("empty", |db, _| without_results(async move { db.empty().await })),
];

pub(super) fn operation_by_name(name: &str) -> Result<Operation, Error> {
    let found =
        OPERATIONS.iter().find(|(known, _)| *known == name).map(|(_, operation)| *operation);
    found.ok_or_else(|| {
        invalid(format!("there are no steps {name}; use tables, claim, settle or purge"))
    })
}

/// Starts an operation. Unused arguments are rejected because they may be misspelled.
pub(super) fn begin(
    operation: Operation,
    db: Caller,
    values: NamedValues,
) -> Result<OperationFuture, Error> {
    let mut arguments = Arguments(values);
    let running = operation(db, &mut arguments)?;
    match arguments.0.first() {
        Some((name, _)) => Err(invalid(format!(
            "the argument \"{name}\" is unknown to these steps, or given twice"
        ))),
        None => Ok(running),
    }
}

fn claim(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let request = args.request()?;
    boxed(async move { db.claim(&request).await.map(results_of) })
}

/// Looks up the outcome of a claim without making the claim. The operation takes the arguments of
/// `claim`, and returns no values if the claim would lead.
fn find(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let request = args.request()?;
    boxed(async move { Ok(db.find(&request).await?.map_or_default(results_of)) })
}

fn results_of(found: Outcome) -> NamedValues {
    match found {
        Outcome::Lead(Lead { id, held, schema }) => vec![
            outcome("lead"),
            named("id", &id.0),
            named("token", &held.token.0),
            named("epoch", held.epoch),
            named("place", &*schema),
        ],
        Outcome::Completed { response, via_alias } => vec![
            outcome("completed"),
            named("status", response.status()),
            named("body", response.data()),
            named("is_by_signpost", via_alias),
        ],
        Outcome::Expired { id, epoch } => {
            vec![outcome("silent"), named("id", &id.0), named("epoch", epoch)]
        }
        Outcome::InProgress => vec![outcome("in progress")],
        Outcome::Mismatch => vec![outcome("mismatch")],
    }
}

fn settle(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let lead = args.lead()?;
    let end = args.end()?;
    let has_mark = args.flag("has_mark")?;
    with_done_flag(async move { db.settle(&lead, &end, has_mark).await })
}

fn withdraw(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let id = args.key()?.id();
    let token = Token(args.bytes16("token")?);
    without_results(async move { db.withdraw(id, token).await })
}

fn renew(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let lead = args.lead()?;
    let lease = Duration::from_millis(args.number("lease")?);
    with_done_flag(async move { db.renew(&lead, lease).await })
}

fn mark(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let lead = args.lead()?;
    let end = args.has("outcome").then(|| args.end()).transpose()?;
    with_done_flag(async move { db.mark(&lead, end.as_ref()).await })
}

fn recover(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let id = RecordId(args.bytes16("id")?);
    let epoch = args.number("epoch")?;
    boxed(async move {
        Ok(vec![outcome(match db.recover(id, epoch).await? {
            RecoveryOutcome::Changed => "changed",
            RecoveryOutcome::InProgress => "in progress",
            RecoveryOutcome::Unknown => "unknown",
        })])
    })
}

/// Lists the leads whose outcome is unknown. Each lead adds five values to the result.
fn undecided(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let scope = args.bytes("scope")?;
    let min_age = Duration::from_millis(args.number("quiet")?);
    boxed(async move {
        let mut results = Vec::new();
        for lead in db.undecided(&scope, min_age).await? {
            results.extend([
                named("epoch", lead.epoch),
                named("key", &*lead.key),
                named("note", &*lead.note),
                named("since", lead.since),
                named("has_committed", lead.has_committed),
            ]);
        }
        Ok(results)
    })
}

fn decide(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let epoch = args.number("epoch")?;
    let end = args.end()?;
    with_done_flag(async move { db.decide(epoch, &end).await })
}

fn note(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let id = RecordId(args.bytes16("id")?);
    boxed(async move { Ok(vec![named("note", &*db.note(id).await?)]) })
}

fn completed(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let scope = args.bytes("scope")?;
    let suffix = args.bytes("suffix")?;
    boxed(async move {
        Ok(db.completed(&scope, &suffix).await?.iter().map(|key| named("key", &**key)).collect())
    })
}

fn release(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let id = args.key()?.id();
    with_done_flag(async move { db.release(id).await })
}

fn release_with_summary(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let lead = args.lead()?;
    let summary = args.bytes("summary")?;
    let ttl = Duration::from_millis(args.number("ttl")?);
    let has_mark = args.flag("has_mark")?;
    with_done_flag(async move { db.release_with_summary(&lead, &summary, ttl, has_mark).await })
}

/// Returns the token and any summary of the row with the given ID, alias or key. Returns no values
/// if the row doesn't exist.
fn last_lead(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let id = match args.optional_bytes("signpost")? {
        Some(alias) => RecordKey::new(ALIAS_SCOPE, alias)?.id(),
        None if args.has("id") => RecordId(args.bytes16("id")?),
        None => args.key()?.id(),
    };
    boxed(async move {
        let Some(last) = db.last_lead(id).await? else { return Ok(Vec::new()) };
        let mut results = vec![named("token", &last.token.0)];
        results.extend(last.summary.map(|summary| named("summary", &*summary)));
        Ok(results)
    })
}

/// Returns the body of an auxiliary row, or no values if the row doesn't exist.
fn get_row(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let name = args.key()?;
    let schema = args.optional_bytes("place")?.unwrap_or_default();
    boxed(async move {
        Ok(db.body_of(&name, &schema).await?.iter().map(|body| named("body", &**body)).collect())
    })
}

/// Inserts an auxiliary row. If the row exists and has the same token, its body is replaced.
fn put_row(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let name = args.key()?;
    let lead = args.lead()?;
    let body = args.bytes("body")?;
    let ttl = args.optional_duration("ttl")?;
    with_done_flag(async move {
        db.put(&lead, &AuxRow { name: &name, status: 0, body: &body, checkpoint: b"", ttl }).await
    })
}

fn replace_responses(db: Caller, args: &mut Arguments) -> Result<OperationFuture, Error> {
    let scope = args.bytes("scope")?;
    let instead = args.bytes("instead")?;
    let in_answer = args.bytes("in_answer")?;
    let in_key = args.bytes("in_key")?;
    boxed(async move {
        Ok(vec![named(
            "count",
            db.replace_responses(&scope, [&in_answer, &in_key, &instead]).await?,
        )])
    })
}

#[allow(clippy::unnecessary_wraps)] // matches the return type of an operation
fn boxed(
    future: impl Future<Output = Result<NamedValues, Error>> + 'static,
) -> Result<OperationFuture, Error> {
    Ok(Box::pin(future))
}

fn with_done_flag(
    is_done: impl Future<Output = Result<bool, Error>> + 'static,
) -> Result<OperationFuture, Error> {
    boxed(async move { Ok(vec![named("done", is_done.await?)]) })
}

fn without_results(
    work: impl Future<Output = Result<(), Error>> + 'static,
) -> Result<OperationFuture, Error> {
    boxed(async move { work.await.map(|()| Vec::new()) })
}

fn outcome(word: &str) -> (String, SqlValue) {
    named("outcome", word.as_bytes())
}

fn invalid(detail: String) -> Error {
    Error::new(ErrorKind::Invalid, detail)
}

/// The arguments that the operation has not consumed yet. NULL is treated as absent.
pub(super) struct Arguments(NamedValues);

impl Arguments {
    fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(given, _)| given == name)
    }

    fn take(&mut self, name: &str) -> SqlValue {
        let at = self.0.iter().position(|(given, _)| given == name);
        at.map_or(SqlValue::Null, |at| self.0.remove(at).1)
    }

    fn optional_bytes(&mut self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        match self.take(name) {
            SqlValue::Null => Ok(None),
            SqlValue::Bytes(bytes) => Ok(Some(bytes)),
            SqlValue::Int(_) => Err(invalid(format!("the argument \"{name}\" must be bytes"))),
        }
    }

    fn optional_number<T: TryFrom<i64>>(&mut self, name: &str) -> Result<Option<T>, Error> {
        let number = match self.take(name) {
            SqlValue::Null => return Ok(None),
            SqlValue::Int(number) => T::try_from(number).ok(),
            SqlValue::Bytes(_) => None,
        };
        number.map(Some).ok_or_else(|| {
            invalid(format!("the argument \"{name}\" is not an integer, or is out of range"))
        })
    }

    fn bytes(&mut self, name: &str) -> Result<Vec<u8>, Error> {
        self.optional_bytes(name)?.ok_or_else(|| missing(name))
    }

    fn number(&mut self, name: &str) -> Result<u64, Error> {
        self.optional_number(name)?.ok_or_else(|| missing(name))
    }

    fn flag(&mut self, name: &str) -> Result<bool, Error> {
        Ok(self.optional_number::<i64>(name)?.is_some_and(|number| number != 0))
    }

    fn optional_duration(&mut self, name: &str) -> Result<Option<Duration>, Error> {
        Ok(self.optional_number(name)?.map(Duration::from_millis))
    }

    fn bytes16(&mut self, name: &str) -> Result<[u8; 16], Error> {
        let bytes = self.bytes(name)?.try_into();
        bytes.map_err(|_| invalid(format!("the argument \"{name}\" must be 16 bytes long")))
    }

    fn key(&mut self) -> Result<RecordKey, Error> {
        RecordKey::new(self.optional_bytes("scope")?.unwrap_or_default(), self.bytes("key")?)
    }

    fn request(&mut self) -> Result<ClaimRequest, Error> {
        let user = self.optional_bytes("signpost_user")?;
        let ttl = self.optional_duration("signpost_ttl")?;
        let alias = self.optional_bytes("signpost")?;
        Ok(ClaimRequest {
            key: self.key()?,
            fingerprint: self.optional_bytes("fingerprint")?,
            token: if self.has("token") { Token(self.bytes16("token")?) } else { Token::draw()? },
            lease: self.optional_duration("lease")?,
            note: self.optional_bytes("note")?.unwrap_or_default(),
            is_repeatable: self.flag("is_repeatable")?,
            alias: alias.map(|key| Alias { key, user: user.unwrap_or_default(), ttl }),
        })
    }

    fn lead(&mut self) -> Result<Lead, Error> {
        let held = Held { token: Token(self.bytes16("token")?), epoch: self.number("epoch")? };
        let schema = self.optional_bytes("place")?.unwrap_or_default();
        Ok(Lead { id: RecordId(self.bytes16("id")?), held, schema })
    }

    fn end(&mut self) -> Result<Settlement, Error> {
        match &*self.bytes("outcome")? {
            b"completed" => {
                let status = self.optional_number("status")?.unwrap_or(200);
                Ok(Settlement::Completed(
                    Response::new(status, &self.bytes("body")?),
                    self.optional_duration("ttl")?,
                ))
            }
            b"cancelled" => Ok(Settlement::Cancelled),
            b"abandoned" => Ok(Settlement::Abandoned),
            _ => Err(invalid(
                "the argument \"outcome\" must be completed, cancelled or abandoned".into(),
            )),
        }
    }
}

fn missing(name: &str) -> Error {
    invalid(format!("the argument \"{name}\" is missing"))
}
