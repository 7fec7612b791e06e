//! The `onceflight` program, which deduplicates jobs and HTTP requests.
//!
//! The subcommands are in `run/`, `proxy/`, `check/` and `operate/` (`inspect`, `evict` and
//! `purge`). The proxy is built on `server/`, which uses the codec in `http1/` and the connections
//! in `net/`.

#![deny(unsafe_code)]

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code)]
mod allocator;
mod check;
mod command;
mod http1;
mod logging;
mod manual;
mod net;
mod operate;
mod principal;
mod proxy;
mod run;
mod server;
mod state_directory;
mod text_file;
mod time_format;
mod units;

use std::env;
use std::error::Error;
use std::ffi::OsString;
use std::io;
use std::process::ExitCode;

use clap::{ArgMatches, Command, FromArgMatches};

use command::{CommandError, subcommand};

const ABOUT: &str = "Run jobs and identical HTTP requests once";

const AFTER_HELP: &str = "\
Environment:
  ONCEFLIGHT_STORE   The store's URL, if no flag names one
  ONCEFLIGHT_SECRET  32 hexadecimal digits that key the hashes of callers and
                     payloads; must be equal in all programs that share a store
  RUST_LOG           The proxy's log level, such as debug

Files:
  ~/.local/state/onceflight  The default stores; see XDG_STATE_HOME
  /etc/default/onceflight    The flags of the proxy in onceflight.service

Exit status:
  0 on success, 1 on failure, 2 for an invalid command line. `run` exits with
  the job's status, or with a code from 120 to 127.";

fn cli() -> Command {
    Command::new("onceflight")
        .version(env!("CARGO_PKG_VERSION"))
        .about(ABOUT)
        .after_help("For a demonstration that needs no setup, run `onceflight proxy`.")
        .after_long_help(AFTER_HELP)
        .max_term_width(100)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands([run::command(), proxy::command(), check::command()])
        .subcommands(operate::commands())
        .subcommand(subcommand::<manual::CompletionsArgs>("completions", &[]))
        .subcommand(Command::new("man").about("Print the man page"))
}

fn main() -> ExitCode {
    let arguments: Vec<_> = env::args_os().collect();
    // The program has no global flags, so a subcommand is always the first argument.
    let name = arguments.get(1).map_or_default(|name| name.to_string_lossy());
    let rest = arguments.get(2..).unwrap_or_default();
    let usage_code = if name == "run" { run::OWN_ERROR } else { 2 };
    let logs_json = || name == "proxy" && proxy::wants_json(rest);
    let failure = match cli().try_get_matches_from(&arguments) {
        Ok(matches) => match dispatch(&matches, rest) {
            Ok(code) => return code,
            Err(failure) => failure,
        },
        Err(error) if error.use_stderr() && logs_json() => error.into(),
        Err(error) => {
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { usage_code } else { 0 });
        }
    };
    let (message, code) = match failure {
        // A reader that stops early, as `head` does, is not an error.
        CommandError::Run(error) if is_broken_pipe(&*error) => return ExitCode::SUCCESS,
        CommandError::Run(error) => (error.to_string(), 1),
        CommandError::Usage(message) => (message, usage_code),
    };
    if logs_json() {
        logging::fail(message);
    } else if code == usage_code {
        eprintln!("onceflight {name}: {message}\nFor more information, try '--help'.");
    } else {
        eprintln!("onceflight {name}: {message}");
    }
    ExitCode::from(code)
}

/// Runs a subcommand. `arguments` are the arguments after the subcommand's name. The proxy parses
/// them again when it reloads its settings.
fn dispatch(matches: &ArgMatches, arguments: &[OsString]) -> Result<ExitCode, CommandError> {
    let (name, matches) = matches.subcommand().expect("clap requires a subcommand");
    if name != "proxy" {
        logging::start_warnings(name);
    }
    match name {
        "run" => run::run(FromArgMatches::from_arg_matches(matches)?),
        "proxy" => {
            #[cfg(all(target_os = "linux", target_env = "gnu"))]
            allocator::release_unused_memory();
            proxy::run(arguments)
        }
        "check" => check::run(FromArgMatches::from_arg_matches(matches)?),
        "inspect" => operate::inspect(FromArgMatches::from_arg_matches(matches)?),
        "evict" => operate::evict(FromArgMatches::from_arg_matches(matches)?),
        "purge" => operate::purge(FromArgMatches::from_arg_matches(matches)?),
        "completions" => {
            manual::completions(&FromArgMatches::from_arg_matches(matches)?, cli())?;
            Ok(ExitCode::SUCCESS)
        }
        "man" => Ok(manual::man_page(cli()).map(|()| ExitCode::SUCCESS)?),
        _ => unreachable!("every subcommand of `cli` is handled"),
    }
}

fn is_broken_pipe(error: &(dyn Error + 'static)) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

#[cfg(test)]
mod tests {
    #[test]
    fn command_definition_is_consistent() {
        super::cli().debug_assert();
    }
}
