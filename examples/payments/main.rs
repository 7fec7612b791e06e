//! A payments API that makes each payment exactly once, despite retries, broken connections and
//! crashes.
//!
//! ```text
//! cargo run --release --example payments --features http,sqlite
//! ```
//!
//! At startup it prints commands that demonstrate a double click, a retry, a crash and a reused
//! key.
//!
//! `api.rs` shows how to use the library. The other files provide the ledger and the HTTP server.

mod api;
mod ledger;
mod server;

use std::error::Error;
use std::io::{self, Write};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use std::{env, process};

use lexopt::prelude::*;
use onceflight::IdempotencyTable;
use onceflight::http::Idempotency;

use api::Api;
use ledger::Ledger;

const HELP: &str = "\
usage: payments [flags]

  --listen ADDR    the address to listen on (default: 127.0.0.1:8000)
  --db PATH        the SQLite file for accounts, payments and keys
                   (default: onceflight-payments.db in the temporary directory)
  --pause-ms N     the delay between booking a payment and committing it, which
                   leaves time to click twice or to kill the server (default: 3000)";

struct Options {
    listen: String,
    db: PathBuf,
    pause: Duration,
}

fn main() -> ExitCode {
    // The library logs what no call returns as an error, such as a lease that has expired.
    env_logger::init_from_env(env_logger::Env::new().default_filter_or("warn"));
    let options = match options() {
        Ok(Some(options)) => options,
        Ok(None) => {
            println!("{HELP}");
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            eprintln!("payments: {error}\n\n{HELP}");
            return ExitCode::from(2);
        }
    };
    if let Err(error) = run(&options) {
        eprintln!("payments: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    let ledger = Ledger::open(&options.db)?;
    // Use the ledger's file, because a transaction cannot span two databases.
    let table = IdempotencyTable::open(&format!("sqlite:{}", options.db.display()))?;
    let api = Api {
        idempotency: Idempotency::builder().at_most_once(true).over(table),
        ledger,
        pause: options.pause,
    };
    let listener = TcpListener::bind(&options.listen)
        .map_err(|error| format!("{}: {error}", options.listen))?;
    print_tutorial(&listener.local_addr()?.to_string(), options)?;
    server::serve(&listener, move |request| api.answer(request))
}

fn print_tutorial(address: &str, options: &Options) -> io::Result<()> {
    let mut out = io::stdout().lock();
    let seconds = options.pause.as_secs_f32();
    writeln!(
        out,
        r#"listening on {address}

Each payment takes {seconds} s. Accounts, payments and keys are stored in {db}.
Remove that file to start again. In another terminal:

    pay() {{ curl -i http://{address}/payments -H "Idempotency-Key: \"$1\"" -d "$2"; echo; }}
    order='{{"from":"ada","to":"bob","cents":100}}'

A retry gets the first response, with the header Idempotent-Replayed:

    pay order-1 "$order"
    pay order-1 "$order"

A double click is one payment:

    pay order-2 "$order" & pay order-2 "$order"; wait

If the server is killed before the commit, nothing is booked. Restart it, and the retry
makes the payment:

    pay order-3 "$order" & sleep 1; kill -9 {pid}; wait
    pay order-3 "$order"

A key that was used for another payment gets 422, and a request without a key gets 400:

    pay order-1 '{{"from":"ada","to":"bob","cents":999}}'
    curl -i http://{address}/payments -d "$order"

The ledger has one payment per key, and the balances still add up to the initial total:

    curl http://{address}/payments
    curl http://{address}/accounts
"#,
        db = options.db.display(),
        pid = process::id(),
    )?;
    out.flush()
}

fn options() -> Result<Option<Options>, lexopt::Error> {
    let mut options = Options {
        listen: "127.0.0.1:8000".into(),
        db: env::temp_dir().join("onceflight-payments.db"),
        pause: Duration::from_secs(3),
    };
    let mut arguments = lexopt::Parser::from_env();
    while let Some(argument) = arguments.next()? {
        match argument {
            Long("listen") => options.listen = arguments.value()?.string()?,
            Long("db") => options.db = arguments.value()?.into(),
            Long("pause-ms") => {
                options.pause = Duration::from_millis(arguments.value()?.parse()?);
            }
            Short('h') | Long("help") => return Ok(None),
            other => return Err(other.unexpected()),
        }
    }
    Ok(Some(options))
}
