//! The flags of `inspect`, `evict` and `purge`. Their doc comments are the text of `--help`.

#![allow(clippy::doc_markdown, reason = "backticks would appear in the help text")]

use clap::{Args, Command};
use http::{Method, Uri};

use crate::command::{StoreArgs, subcommand};

const HTTP: &str = "Keys of HTTP requests";

const INSPECT_HELP: &str = "\
Examples:
  onceflight inspect --store postgres://db/jobs
  onceflight inspect --store postgres://db/jobs --key report --response
  onceflight inspect --store sqlite:keys.db --url http://shop/orders --key 4f2c

Exit status:
  1 if there is no such record or the store is unavailable. With --unknown, an
  empty list exits with 0.";

const EVICT_HELP: &str = "\
Examples:
  onceflight evict --store postgres://db/jobs --key report
  onceflight evict --store sqlite:keys.db --scope acme --all

Exit status:
  1 if there is no such record or the store is unavailable.";

/// List jobs, or show the record of a key
///
/// Without --url, --path or --scope, this shows the jobs of `onceflight run`, by default from the
/// local store. With one of those flags and without --key, it lists the matching keys. Memcached
/// cannot list records, so it requires --key. Keys that a proxy wrote with an ONCEFLIGHT_SECRET are
/// found only with the same secret.
///
/// The list of jobs shows the last run of each job with a --key for a week, or for as long as its
/// result is cached. A job without a key is listed only while it runs, is cached or is lost. A run
/// may be missing after an outage of the store. In a pipe, the columns are separated by tabs and
/// have no heading.
///
/// A run is "in progress", "completed", "cancelled" or "lost". A completed run has an exit code,
/// which is 124 after --time-limit and 137 after kill -9. A cancelled run was interrupted by a
/// signal to onceflight, or its job could not be started. A lost run has no result, because its
/// leader was lost, or was interrupted with --at-most-once.
///
/// With --key, a finished job is found only while its result is cached. Its record names the
/// leader's host and process ID. The records of tables do not say who leads.
#[derive(Args)]
#[command(after_long_help = INSPECT_HELP)]
pub struct InspectArgs {
    /// Print jobs as a JSON array
    #[arg(long, conflicts_with_all = ["unknown", "response"])]
    pub json: bool,
    /// List the keys whose outcome is unknown
    ///
    /// The work for such a key may have been done, so the work is not repeated until an operator
    /// decides. The list covers all scopes. The first column has the flags that select the key in
    /// `evict`.
    #[arg(long)]
    pub unknown: bool,
    #[command(flatten)]
    pub records: RecordArgs,
}

/// Delete the record of a key, so that its work can run again
///
/// The record is deleted in any state. Without --url, --path or --scope, --key names a job of
/// `onceflight run`. A running job is not stopped, and claims its key again.
#[derive(Args)]
#[command(after_long_help = EVICT_HELP)]
pub struct EvictArgs {
    /// Delete all keys of --scope, such as those of a tenant
    #[arg(long)]
    pub all: bool,
    #[command(flatten)]
    pub records: RecordArgs,
}

/// Delete expired records
///
/// This deletes the records that expired more than 10 seconds ago. Stores that are in use do this
/// automatically.
#[derive(Args)]
pub struct PurgeArgs {
    #[command(flatten)]
    pub records: RecordArgs,
}

#[derive(Args)]
pub struct RecordArgs {
    #[command(flatten)]
    pub store: StoreArgs,
    /// The key, as the client sent it or as `inspect` prints it
    #[arg(long)]
    pub key: Option<String>,
    /// The scope that your program gave its table
    ///
    /// With "", --key may be the result of name_of in Python. Jobs have the scope onceflight-run.
    #[arg(long, value_name = "TEXT")]
    pub scope: Option<String>,
    /// Print the stored response, or the output of a job
    #[arg(long)]
    pub response: bool,
    /// The maximum number of records [default: 100]
    #[arg(long, value_name = "N")]
    pub max: Option<usize>,
    /// The URL that the client requested, without its query
    ///
    /// Use the host that the client named, not the proxy's own address.
    #[arg(long = "url", value_name = "URL", overrides_with = "path", help_heading = HTTP)]
    pub target: Option<Uri>,
    /// The path that the client requested, at any host
    #[arg(long, help_heading = HTTP)]
    pub path: Option<Uri>,
    /// The request's method
    #[arg(long, default_value = "POST", help_heading = HTTP)]
    pub method: Method,
    /// The caller: the value of the proxy's --scope-header. A UUID key needs none
    #[arg(long, value_name = "TEXT", help_heading = HTTP)]
    pub principal: Option<String>,
    /// Each --alias that the proxy has (repeatable)
    #[arg(long = "alias", value_name = "HOST", help_heading = HTTP)]
    pub aliases: Vec<String>,
    /// Set this if the proxy has --unique-keys
    #[arg(long, help_heading = HTTP)]
    pub unique_keys: bool,
}

/// Defines the three commands. They accept the same flags for selecting records, so a script can
/// pass the same flags to each command. Each command's help hides the flags that have no effect on
/// it.
pub fn commands() -> [Command; 3] {
    let common = ["store", "key", "scope", "url", "path", "response", "json", "unknown", "all"];
    let evict = subcommand::<EvictArgs>("evict", &common).mut_args(|arg| {
        let is_unused = matches!(arg.get_long(), Some("response" | "max"));
        arg.hide(is_unused)
    });
    let purge = subcommand::<PurgeArgs>("purge", &[]).mut_args(|arg| match arg.get_long() {
        Some("store" | "store-file") => arg,
        Some("max") => arg.help("The maximum number of records [default: all]"),
        _ => arg.hide(true),
    });
    [subcommand::<InspectArgs>("inspect", &common), evict, purge]
}
