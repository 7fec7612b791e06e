//! `onceflight`: makes commands and identical HTTP requests run once, and has what operators need beside that.
//!
//! | file | its one idea |
//! |-|-|
//! | `command.rs` | what all commands share: how they end, and the secret |
//! | `amount.rs` | times and sizes as people type them |
//! | `run/` | `run`: any command, once |
//! | `proxy/` | the command `proxy`, from its flags to its end |
//! | `check/` | `check`: whether a server executes repeated requests once |
//! | `operate/` | `inspect`, `evict`, `purge`: looking into a store |
//! | `server/` | an HTTP server with a runtime for each core |
//! | `http1/` | HTTP/1 on a connection, for clients and for the backend |
//! | `net/` | connections, with TLS or without |
//! | `journal.rs` | what is logged |
//! | `allocator.rs` | memory goes back to the system |
//! | `scope.rs` | whose keys they are |

#![deny(unsafe_code)]

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code)]
mod allocator;
mod amount;
mod check;
mod command;
mod http1;
mod journal;
mod net;
mod operate;
mod proxy;
mod run;
mod scope;
mod server;
mod text;

use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;

use lexopt::prelude::*;

use command::Failed;

const HELP: &str = "\
usage: onceflight COMMAND [flags]

  run        runs a command once, though it is started several times, or on several machines
  proxy      stands in front of an HTTP server, and lets identical requests reach it once
  check      sends repeated requests to a server of yours, and says whether it executes them once
  inspect    shows what a store has of a key, or the keys of a scope
  evict      makes a store forget a key
  purge      drops what has expired from a store

onceflight COMMAND --help says more; onceflight --version which one this is.
See it work, without anything to set up: onceflight proxy
";

fn main() -> ExitCode {
    let mut arguments = lexopt::Parser::from_env();
    let name = match arguments.next() {
        Ok(Some(Value(command))) if command == "help" => match arguments.next() {
            Ok(Some(Value(command))) => return help(&command.to_string_lossy()),
            _ => return print(HELP),
        },
        Ok(Some(Value(command))) => command.to_string_lossy().into_owned(),
        Ok(Some(Long("help") | Short('h'))) => return print(HELP),
        Ok(Some(Long("version") | Short('V'))) => {
            return print(concat!("onceflight ", env!("CARGO_PKG_VERSION"), "\n"));
        }
        Ok(Some(other)) => return usage(&other.unexpected().to_string()),
        Ok(None) => return usage("which command?"),
        Err(error) => return usage(&error.to_string()),
    };
    run(&name, arguments)
}

/// `onceflight help COMMAND`.
fn help(name: &str) -> ExitCode {
    run(name, lexopt::Parser::from_args(["--help"]))
}

fn run(name: &str, arguments: lexopt::Parser) -> ExitCode {
    let ended = match name {
        "run" => run::run(arguments),
        "proxy" => {
            #[cfg(all(target_os = "linux", target_env = "gnu"))]
            allocator::give_memory_back();
            proxy::run(arguments)
        }
        "check" => check::run(arguments),
        "inspect" => operate::inspect(arguments),
        "evict" => operate::evict(arguments),
        "purge" => operate::purge(arguments),
        _ => return usage(&format!("there is no command {name}")),
    };
    match ended {
        Ok(code) => code,
        Err(Failed::Help(text)) => print(text),
        Err(Failed::Usage(error)) => {
            eprintln!("onceflight {name}: {error}\nonceflight {name} --help says what there is");
            ExitCode::from(2)
        }
        // Who reads only the beginning isn't told of an error.
        Err(Failed::Run(error)) if is_broken_pipe(&*error) => ExitCode::SUCCESS,
        Err(Failed::Run(error)) => {
            eprintln!("onceflight {name}: {error}");
            ExitCode::FAILURE
        }
    }
}

fn usage(error: &str) -> ExitCode {
    eprint!("onceflight: {error}\n\n{HELP}");
    ExitCode::from(2)
}

fn is_broken_pipe(error: &(dyn Error + 'static)) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

/// Who reads only the beginning of it isn't told of an error.
fn print(text: &str) -> ExitCode {
    let _ = io::stdout().write_all(text.as_bytes());
    ExitCode::SUCCESS
}
