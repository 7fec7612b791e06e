//! The command `check`: sends a server the repeated requests that networks, impatient people and parallel
//! clients send, and says whether it executes each operation once.
//!
//! | file | its one idea |
//! |-|-|
//! | `options.rs` | the command line |
//! | `client.rs` | one request, and its answer |
//! | `rules.rs` | what the answers say |
//!
//! The number of requests is fixed before the first one is sent, except for retries after a 409, and both the
//! requests and the retries have a time limit.

mod client;
mod options;
mod rules;

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use http::{Method, StatusCode};

use crate::command::Failed;
use client::{CheckAnswer, CheckClient, Fault};
pub use options::command;
use options::{CheckArgs, CheckOptions};
use rules::RuleVerdict;

/// How often a retry is sent while the first request is in progress, and how long it waits before.
const MOST_RETRIES: usize = 10;
const LONGEST_PAUSE: Duration = Duration::from_secs(3);

pub fn run(args: CheckArgs) -> Result<ExitCode, Failed> {
    let options = CheckOptions::new(args)?;
    let mut check = Check {
        client: CheckClient(&options),
        verdict: RuleVerdict::new(&options.method),
        operations: 0,
    };
    check.all()?;
    let good = check.conclude()?;
    Ok(if good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

struct Check<'o> {
    client: CheckClient<'o>,
    verdict: RuleVerdict,
    /// How many a server has executed that executes each key once.
    operations: usize,
}

impl Check<'_> {
    fn all(&mut self) -> Result<(), Failed> {
        let CheckOptions { url, method, parallel, .. } = self.client.0;
        let most = parallel + 6 + MOST_RETRIES;
        writeln!(
            io::stdout(),
            "This sends REAL requests to {url}, {most} at most. The server executes them.\n"
        )?;
        self.in_a_row()?;
        self.at_once()?;
        self.lost()?;
        if matches!(*method, Method::POST | Method::PATCH) {
            let answer = self.send(None, &self.client.0.body)?;
            tell("without a key", &answer)?;
            self.operations += usize::from(answer.status.is_success());
            self.verdict.without_key(&answer);
        }
        Ok(())
    }

    /// Once, the same again, and another body under the same key.
    fn in_a_row(&mut self) -> Result<(), Failed> {
        let CheckOptions { body, other_body, .. } = self.client.0;
        let key = key()?;
        let first = self.send(Some(&key), body)?;
        tell("once", &first)?;
        if !first.status.is_success() {
            let why = "the request has to succeed before anything can be said about repeating it";
            return Err(Failed::Run(why.into()));
        }
        self.operations += 1;
        self.verdict.first(&first);
        let again = self.send(Some(&key), body)?;
        compare("the same again", &first, &again)?;
        self.verdict.repeated(&first, &again);
        let reused = self.send(Some(&key), other_body)?;
        tell("another body, the same key", &reused)?;
        self.verdict.reused(&first, &reused);
        Ok(())
    }

    fn at_once(&mut self) -> Result<(), Failed> {
        let CheckOptions { body, parallel, .. } = self.client.0;
        let (key, together) = (key()?, Barrier::new(*parallel));
        let client = &self.client;
        let answers: Vec<_> = thread::scope(|scope| {
            let send = || {
                together.wait();
                client.send(Some(&key), body)
            };
            let clients: Vec<_> = (0..*parallel).map(|_| scope.spawn(send)).collect();
            clients.into_iter().map(|it| it.join().expect("no client panics")).collect()
        });
        self.operations += 1;
        let mut told: Vec<(String, usize)> = Vec::new();
        for answer in &answers {
            let text = answer.as_ref().map_or_else(Fault::clone, CheckAnswer::to_string);
            match told.iter_mut().find(|(known, _)| *known == text) {
                Some((_, count)) => *count += 1,
                None => told.push((text, 1)),
            }
        }
        for (text, count) in told {
            tell(&format!("{count} of {parallel} at once"), &text)?;
        }
        self.verdict.at_once(&answers);
        Ok(())
    }

    /// A connection that is lost before the answer, and a retry. The retry is repeated, since one answer alone
    /// doesn't show whether it was kept.
    fn lost(&mut self) -> Result<(), Failed> {
        let (key, body) = (key()?, &self.client.0.body);
        self.client.send_and_leave(&key, body).map_err(|fault| self.failed(&fault))?;
        tell("a lost connection", &"no answer, as was wanted")?;
        self.operations += 1;
        let mut retry = self.send(Some(&key), body)?;
        for _ in 1..MOST_RETRIES {
            if retry.status != StatusCode::CONFLICT {
                break;
            }
            tell("its retry", &retry)?;
            let pause = retry.retry_after.unwrap_or(Duration::from_secs(1));
            thread::sleep(pause.min(LONGEST_PAUSE));
            retry = self.send(Some(&key), body)?;
        }
        tell("its retry", &retry)?;
        let again = self.send(Some(&key), body)?;
        compare("the retry again", &retry, &again)?;
        self.verdict.repeated(&retry, &again);
        Ok(())
    }

    fn conclude(self) -> Result<bool, Failed> {
        let count = self.operations;
        writeln!(
            io::stdout(),
            "\nA server that executes each operation once has executed {count} now."
        )?;
        for (rules, against) in [
            ("created-then-ok", &self.verdict.created_then_ok.0),
            ("draft standard", &self.verdict.draft.0),
        ] {
            let verdict = if against.is_empty() { "followed" } else { "not followed" };
            writeln!(io::stdout(), "{rules}: {verdict}")?;
            for why in against {
                writeln!(io::stdout(), "  {why}")?;
            }
        }
        Ok(self.verdict.is_good())
    }

    fn send(&self, key: Option<&str>, body: &[u8]) -> Result<CheckAnswer, Failed> {
        self.client.send(key, body).map_err(|fault| self.failed(&fault))
    }

    fn failed(&self, fault: &Fault) -> Failed {
        Failed::Run(format!("{} gave no answer: {fault}", self.client.0.url).into())
    }
}

fn tell(what: &str, answer: &dyn Display) -> io::Result<()> {
    writeln!(io::stdout(), "{what:28}{answer}")
}

/// Says in what an answer differs from the one before.
fn compare(what: &str, first: &CheckAnswer, again: &CheckAnswer) -> io::Result<()> {
    let same = if first.status == again.status { "the same" } else { "another" };
    let body = if first.body == again.body { "the same" } else { "another" };
    tell(what, &format!("{again} ({same} status, {body} body)"))
}

/// A new key: a random UUID.
fn key() -> Result<String, Failed> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| Failed::Run(error.to_string().into()))?;
    let bits = u128::from_be_bytes(bytes) & !(0xf << 76) & !(0x3 << 62) | 4 << 76 | 2 << 62;
    let digits = format!("{bits:032x}");
    Ok([&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]].join("-"))
}
