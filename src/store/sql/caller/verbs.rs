//! The steps by their names: which arguments each takes, and which results it gives. Times are in milliseconds.

use std::time::Duration;

use super::leads::{End, Lead, Outcome, Put, Signpost, Wish};
use super::staff::Recovered;
use super::{Caller, NamedValues, Running, SqlValue, named, tables};
use crate::error::{Error, ErrorKind};
use crate::store::{Held, RecordId, RecordKey, Response, Token};

/// Reads the arguments, and returns the steps, which haven't begun.
pub(super) type Verb = fn(Caller, &mut Arguments) -> Result<Running, Error>;

const VERBS: [(&str, Verb); 19] = [
    ("tables", |db, _| nothing(async move { tables::make(&db).await })),
    ("claim", claim),
    ("settle", settle),
    ("purge", |db, _| nothing(async move { db.purge().await })),
    ("has_tables", |db, _| done(async move { tables::exist(&db).await })),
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
    ("drop_answers", drop_answers),
    ("get_row", get_row),
    ("put_row", put_row),
    ("empty", |db, _| nothing(async move { db.empty().await })),
];

pub(super) fn named_verb(name: &str) -> Result<Verb, Error> {
    let found = VERBS.iter().find(|(known, _)| *known == name).map(|(_, verb)| *verb);
    found.ok_or_else(|| {
        invalid(format!("there are no steps {name}; use tables, claim, settle or purge"))
    })
}

/// The steps of a verb. An argument that it doesn't take is an error: it may be a misspelt one.
pub(super) fn begin(verb: Verb, db: Caller, values: NamedValues) -> Result<Running, Error> {
    let mut arguments = Arguments(values);
    let running = verb(db, &mut arguments)?;
    match arguments.0.first() {
        Some((name, _)) => Err(invalid(format!(
            "the argument \"{name}\" is unknown to these steps, or given twice"
        ))),
        None => Ok(running),
    }
}

fn claim(db: Caller, given: &mut Arguments) -> Result<Running, Error> {
    let wish = given.wish()?;
    steps(async move { db.claim(&wish).await.map(results_of) })
}

/// Takes the arguments of `claim`, and has no results if that claim would lead.
fn find(db: Caller, given: &mut Arguments) -> Result<Running, Error> {
    let wish = given.wish()?;
    steps(async move { Ok(db.find(&wish).await?.map(results_of).unwrap_or_default()) })
}

fn results_of(found: Outcome) -> NamedValues {
    match found {
        Outcome::Lead(Lead { id, held, place }) => vec![
            outcome("lead"),
            named("id", &id.0),
            named("token", &held.token.0),
            named("epoch", held.epoch),
            named("place", &*place),
        ],
        Outcome::Completed { response, is_by_signpost } => vec![
            outcome("completed"),
            named("status", response.status()),
            named("body", response.data()),
            named("is_by_signpost", is_by_signpost),
        ],
        Outcome::Silent { id, epoch } => {
            vec![outcome("silent"), named("id", &id.0), named("epoch", epoch)]
        }
        Outcome::InProgress => vec![outcome("in progress")],
        Outcome::Mismatch => vec![outcome("mismatch")],
    }
}

fn settle(db: Caller, given: &mut Arguments) -> Result<Running, Error> {
    let (lead, end, has_mark) = (given.lead()?, given.end()?, given.flag("has_mark")?);
    done(async move { db.settle(&lead, &end, has_mark).await })
}

fn withdraw(db: Caller, given: &mut Arguments) -> Result<Running, Error> {
    let (id, token) = (given.key()?.id(), Token(given.sixteen("token")?));
    nothing(async move { db.withdraw(id, token).await })
}

fn renew(db: Caller, given: &mut Arguments) -> Result<Running, Error> {
    let (lead, lease) = (given.lead()?, Duration::from_millis(given.number("lease")?));
    done(async move { db.renew(&lead, lease).await })
}

fn mark(db: Caller, given: &mut Arguments) -> Result<Running, Error> {
    let (lead, end) = (given.lead()?, given.has("outcome").then(|| given.end()).transpose()?);
    done(async move { db.mark(&lead, end.as_ref()).await })
}

fn recover(db: Caller, given: &mut Arguments) -> Result<Running, Error> {
    let (id, epoch) = (RecordId(given.sixteen("id")?), given.number("epoch")?);
    steps(async move {
        Ok(vec![outcome(match db.recover(id, epoch).await? {
            Recovered::Changed => "changed",
            Recovered::InProgress => "in progress",
            Recovered::Unknown => "unknown",
        })])
    })
}

/// Its results are the same five for each lead.
fn undecided(db: Caller, given: &mut Arguments) -> Result<Running, Error> {
    let (scope, quiet) = (given.bytes("scope")?, Duration::from_millis(given.number("quiet")?));
    steps(async move {
        let mut results = Vec::new();
        for open in db.undecided(&scope, quiet).await? {
            results.extend([
                named("epoch", open.epoch),
                named("key", &*open.key),
                named("note", &*open.note),
                named("since", open.since),
                named("has_committed", open.has_committed),
            ]);
        }
        Ok(results)
    })
}

fn decide(db: Caller, given: &mut Arguments) -> Result<Running, Error> {
    let (epoch, end) = (given.number("epoch")?, given.end()?);
    done(async move { db.decide(epoch, &end).await })
}

fn note(db: Caller, given: &mut Arguments) -> Result<Running, Error> {
    let id = RecordId(given.sixteen("id")?);
    steps(async move { Ok(vec![named("note", &*db.note(id).await?)]) })
}

fn completed(db: Caller, given: &mut Arguments) -> Result<Running, Error> {
    let (scope, suffix) = (given.bytes("scope")?, given.bytes("suffix")?);
    steps(async move {
        Ok(db.completed(&scope, &suffix).await?.iter().map(|key| named("key", &**key)).collect())
    })
}

fn release(db: Caller, given: &mut Arguments) -> Result<Running, Error> {
    let id = given.key()?.id();
    done(async move { db.release(id).await })
}

/// Has no results if the row doesn't exist.
fn get_row(db: Caller, given: &mut Arguments) -> Result<Running, Error> {
    let (name, place) = (given.key()?, given.some_bytes("place")?.unwrap_or_default());
    steps(async move {
        Ok(db.body_of(&name, &place).await?.iter().map(|body| named("body", &**body)).collect())
    })
}

/// Inserts a row, or replaces its body if it was written with the same token.
fn put_row(db: Caller, given: &mut Arguments) -> Result<Running, Error> {
    let (name, lead) = (given.key()?, given.lead()?);
    let (body, ttl) = (given.bytes("body")?, given.some_span("ttl")?);
    done(async move {
        db.put(&lead, &Put { name: &name, status: 0, body: &body, checkpoint: b"", ttl }).await
    })
}

fn drop_answers(db: Caller, given: &mut Arguments) -> Result<Running, Error> {
    let (scope, instead) = (given.bytes("scope")?, given.bytes("instead")?);
    let (in_answer, in_key) = (given.bytes("in_answer")?, given.bytes("in_key")?);
    steps(async move {
        Ok(vec![named("count", db.drop_answers(&scope, [&in_answer, &in_key, &instead]).await?)])
    })
}

#[allow(clippy::unnecessary_wraps)] // each verb ends with it
fn steps(
    steps: impl Future<Output = Result<NamedValues, Error>> + 'static,
) -> Result<Running, Error> {
    Ok(Box::pin(steps))
}

fn done(is_done: impl Future<Output = Result<bool, Error>> + 'static) -> Result<Running, Error> {
    steps(async move { Ok(vec![named("done", is_done.await?)]) })
}

fn nothing(work: impl Future<Output = Result<(), Error>> + 'static) -> Result<Running, Error> {
    steps(async move { work.await.map(|()| Vec::new()) })
}

fn outcome(word: &str) -> (String, SqlValue) {
    named("outcome", word.as_bytes())
}

fn invalid(detail: String) -> Error {
    Error::new(ErrorKind::Invalid, detail)
}

/// Those that no verb has taken yet. NULL counts as left out.
pub(super) struct Arguments(NamedValues);

impl Arguments {
    fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(given, _)| given == name)
    }

    fn take(&mut self, name: &str) -> SqlValue {
        let at = self.0.iter().position(|(given, _)| given == name);
        at.map_or(SqlValue::Null, |at| self.0.remove(at).1)
    }

    fn some_bytes(&mut self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        match self.take(name) {
            SqlValue::Null => Ok(None),
            SqlValue::Bytes(bytes) => Ok(Some(bytes)),
            SqlValue::Int(_) => Err(invalid(format!("the argument \"{name}\" has to be bytes"))),
        }
    }

    fn some_number<T: TryFrom<i64>>(&mut self, name: &str) -> Result<Option<T>, Error> {
        let number = match self.take(name) {
            SqlValue::Null => return Ok(None),
            SqlValue::Int(number) => T::try_from(number).ok(),
            SqlValue::Bytes(_) => None,
        };
        number.map(Some).ok_or_else(|| {
            invalid(format!("the argument \"{name}\" is no integer, or is out of range"))
        })
    }

    fn bytes(&mut self, name: &str) -> Result<Vec<u8>, Error> {
        self.some_bytes(name)?.ok_or_else(|| missing(name))
    }

    fn number(&mut self, name: &str) -> Result<u64, Error> {
        self.some_number(name)?.ok_or_else(|| missing(name))
    }

    fn flag(&mut self, name: &str) -> Result<bool, Error> {
        Ok(self.some_number::<i64>(name)?.is_some_and(|number| number != 0))
    }

    fn some_span(&mut self, name: &str) -> Result<Option<Duration>, Error> {
        Ok(self.some_number(name)?.map(Duration::from_millis))
    }

    fn sixteen(&mut self, name: &str) -> Result<[u8; 16], Error> {
        let bytes = self.bytes(name)?.try_into();
        bytes.map_err(|_| invalid(format!("the argument \"{name}\" has to have 16 bytes")))
    }

    fn key(&mut self) -> Result<RecordKey, Error> {
        RecordKey::new(self.some_bytes("scope")?.unwrap_or_default(), self.bytes("key")?)
    }

    fn wish(&mut self) -> Result<Wish, Error> {
        let (user, ttl) = (self.some_bytes("signpost_user")?, self.some_span("signpost_ttl")?);
        let signpost = self.some_bytes("signpost")?;
        Ok(Wish {
            key: self.key()?,
            fingerprint: self.some_bytes("fingerprint")?,
            token: if self.has("token") { Token(self.sixteen("token")?) } else { Token::draw()? },
            lease: self.some_span("lease")?,
            note: self.some_bytes("note")?.unwrap_or_default(),
            is_repeatable: self.flag("is_repeatable")?,
            signpost: signpost.map(|key| Signpost { key, user: user.unwrap_or_default(), ttl }),
        })
    }

    fn lead(&mut self) -> Result<Lead, Error> {
        let held = Held { token: Token(self.sixteen("token")?), epoch: self.number("epoch")? };
        let place = self.some_bytes("place")?.unwrap_or_default();
        Ok(Lead { id: RecordId(self.sixteen("id")?), held, place })
    }

    fn end(&mut self) -> Result<End, Error> {
        match &*self.bytes("outcome")? {
            b"completed" => {
                let status = self.some_number("status")?.unwrap_or(200);
                Ok(End::Completed(
                    Response::new(status, &self.bytes("body")?),
                    self.some_span("ttl")?,
                ))
            }
            b"cancelled" => Ok(End::Cancelled),
            b"abandoned" => Ok(End::Abandoned),
            _ => Err(invalid(
                "the argument \"outcome\" has to be completed, cancelled or abandoned".into(),
            )),
        }
    }
}

fn missing(name: &str) -> Error {
    invalid(format!("the argument \"{name}\" is missing"))
}
