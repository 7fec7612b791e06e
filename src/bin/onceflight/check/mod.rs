//! The `check` command, which sends retried and concurrent requests to a server, and reports
//! whether the server executes each operation exactly once.
//!
//! The number of requests is fixed in advance, except for a bounded number of retries after a 409.
//! Every request has a timeout.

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

use crate::command::CommandError;
use client::{CheckClient, CheckResponse, RequestError};
pub use options::command;
use options::{CheckArgs, CheckOptions};
use rules::Evaluation;

/// The maximum number of retries while the first request is in progress.
const MAX_RETRIES: usize = 10;
const MAX_PAUSE: Duration = Duration::from_secs(3);

pub fn run(args: CheckArgs) -> Result<ExitCode, CommandError> {
    let options = CheckOptions::new(args)?;
    let mut check = Check {
        client: CheckClient(&options),
        evaluation: Evaluation::new(&options.method),
        operations: 0,
    };
    check.run_scenarios()?;
    let has_passed = check.conclude()?;
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

struct Check<'o> {
    client: CheckClient<'o>,
    evaluation: Evaluation,
    /// The number of operations that a correct server has executed so far.
    operations: usize,
}

impl Check<'_> {
    fn run_scenarios(&mut self) -> Result<(), CommandError> {
        let CheckOptions { url, method, parallel, .. } = self.client.0;
        let max = parallel + 6 + MAX_RETRIES;
        writeln!(
            io::stdout(),
            "This sends up to {max} REAL requests to {url}. The server will execute them.\n"
        )?;
        self.sequential()?;
        self.concurrent()?;
        self.lost_response()?;
        if matches!(*method, Method::POST | Method::PATCH) {
            let response = self.send(None, &self.client.0.body)?;
            print_row("without a key", &response)?;
            self.operations += usize::from(response.status.is_success());
            self.evaluation.without_key(&response);
        }
        Ok(())
    }

    /// Sends a request, repeats it, and then reuses its key with another body.
    fn sequential(&mut self) -> Result<(), CommandError> {
        let CheckOptions { body, other_body, .. } = self.client.0;
        let key = key()?;
        let first = self.send(Some(&key), body)?;
        print_row("first request", &first)?;
        if !first.status.is_success() {
            let why = "the first request must succeed before a repeated request can be checked";
            return Err(CommandError::Run(why.into()));
        }
        self.operations += 1;
        self.evaluation.first(&first);
        let again = self.send(Some(&key), body)?;
        print_comparison("repeated request", &first, &again)?;
        self.evaluation.repeated(&first, &again);
        let reused = self.send(Some(&key), other_body)?;
        print_row("same key, different body", &reused)?;
        self.evaluation.reused(&first, &reused);
        Ok(())
    }

    fn concurrent(&mut self) -> Result<(), CommandError> {
        let CheckOptions { body, parallel, .. } = self.client.0;
        let key = key()?;
        let together = Barrier::new(*parallel);
        let client = &self.client;
        let responses: Vec<_> = thread::scope(|scope| {
            let send = || {
                together.wait();
                client.send(Some(&key), body)
            };
            let clients: Vec<_> = (0..*parallel).map(|_| scope.spawn(send)).collect();
            clients.into_iter().map(|it| it.join().expect("a client thread panicked")).collect()
        });
        self.operations += 1;
        let mut tally: Vec<(String, usize)> = Vec::new();
        for response in &responses {
            let text = response.as_ref().map_or_else(RequestError::clone, CheckResponse::to_string);
            match tally.iter_mut().find(|(listed, _)| *listed == text) {
                Some((_, count)) => *count += 1,
                None => tally.push((text, 1)),
            }
        }
        for (text, count) in tally {
            print_row(&format!("{count} of {parallel} concurrent"), &text)?;
        }
        self.evaluation.concurrent(&responses);
        Ok(())
    }

    /// Disconnects before the response, and retries. The retry is sent twice, because only a
    /// comparison of two responses shows whether the server has stored its response.
    fn lost_response(&mut self) -> Result<(), CommandError> {
        let key = key()?;
        let body = &self.client.0.body;
        self.client
            .send_and_disconnect(&key, body)
            .map_err(|error| self.no_response_error(&error))?;
        print_row("dropped connection", &"no response, as intended")?;
        self.operations += 1;
        let mut retry = self.send(Some(&key), body)?;
        for _ in 1..MAX_RETRIES {
            if retry.status != StatusCode::CONFLICT {
                break;
            }
            print_row("retry", &retry)?;
            let pause = retry.retry_after.unwrap_or(Duration::from_secs(1));
            thread::sleep(pause.min(MAX_PAUSE));
            retry = self.send(Some(&key), body)?;
        }
        print_row("retry", &retry)?;
        let again = self.send(Some(&key), body)?;
        print_comparison("repeated retry", &retry, &again)?;
        self.evaluation.repeated(&retry, &again);
        Ok(())
    }

    fn conclude(self) -> Result<bool, CommandError> {
        let count = self.operations;
        writeln!(
            io::stdout(),
            "\nIf the server executes each operation once, it has now executed {count}."
        )?;
        for (rules, violations) in [
            ("created-then-ok", &self.evaluation.created_then_ok.0),
            ("draft standard", &self.evaluation.draft.0),
        ] {
            let evaluation = if violations.is_empty() { "followed" } else { "not followed" };
            writeln!(io::stdout(), "{rules}: {evaluation}")?;
            for why in violations {
                writeln!(io::stdout(), "  {why}")?;
            }
        }
        Ok(self.evaluation.has_passed())
    }

    fn send(&self, key: Option<&str>, body: &[u8]) -> Result<CheckResponse, CommandError> {
        self.client.send(key, body).map_err(|error| self.no_response_error(&error))
    }

    fn no_response_error(&self, error: &RequestError) -> CommandError {
        CommandError::Run(format!("{} did not respond: {error}", self.client.0.url).into())
    }
}

fn print_row(label: &str, response: &dyn Display) -> io::Result<()> {
    writeln!(io::stdout(), "{label:28}{response}")
}

/// Prints a response, and says whether its status and body match those of the first response.
fn print_comparison(label: &str, first: &CheckResponse, again: &CheckResponse) -> io::Result<()> {
    let same = if first.status == again.status { "same" } else { "different" };
    let body = if first.body == again.body { "same" } else { "different" };
    print_row(label, &format!("{again} ({same} status, {body} body)"))
}

/// Generates a random UUID.
fn key() -> Result<String, CommandError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| CommandError::Run(error.to_string().into()))?;
    let bits = u128::from_be_bytes(bytes) & !(0xf << 76) & !(0x3 << 62) | 4 << 76 | 2 << 62;
    let digits = format!("{bits:032x}");
    Ok([&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]].join("-"))
}
