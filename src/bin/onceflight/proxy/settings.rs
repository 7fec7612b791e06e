//! Merges the command line, settings files and recipes into one ordered list of settings.
//!
//! The order matters: a later flag overrides an earlier one, and `--config` and `--recipe` take
//! effect at their position. clap validates each line of a file on its own, so that an error can
//! name the line.

use std::any::Any;
use std::ffi::OsString;
use std::net::Ipv6Addr;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::settings_file;
use crate::command::{CommandError, describe};
use crate::{text_file, time_format};

/// Each recipe has its name in brackets, a comment about its application, and its settings.
const RECIPES: &str = include_str!("recipes.txt");

/// The maximum nesting depth of `config` lines. The limit stops a file that includes itself.
const MAX_DEPTH: usize = 16;

/// One occurrence of a flag.
#[derive(Clone, PartialEq, Eq)]
pub struct Setting {
    /// The flag's long name, without dashes.
    pub flag: String,
    pub value: Option<String>,
}

impl Setting {
    pub fn to_argument(&self) -> String {
        match &self.value {
            Some(value) => format!("--{}={value}", self.flag),
            None => format!("--{}", self.flag),
        }
    }
}

/// The proxy's settings, with files and recipes expanded.
#[derive(Default)]
pub struct Settings {
    pub list: Vec<Setting>,
    /// The text of each recipe in use.
    pub recipes: Vec<&'static str>,
}

impl Settings {
    /// Adds the settings of a command line. If an error occurs, the settings that were read before
    /// the error are kept.
    pub fn read(
        &mut self,
        parser: &mut Command,
        arguments: &[OsString],
    ) -> Result<(), CommandError> {
        self.read_arguments(parser, arguments, 0)
    }

    /// Returns the values of all occurrences of a flag, in order.
    pub fn values<'s>(&'s self, flag: &str) -> Vec<&'s str> {
        let settings = self.list.iter().filter(|setting| setting.flag == flag);
        settings.map(|setting| setting.value.as_deref().unwrap_or_default()).collect()
    }

    fn read_arguments(
        &mut self,
        parser: &mut Command,
        arguments: &[OsString],
        depth: usize,
    ) -> Result<(), CommandError> {
        let matches = parse(parser, arguments)?;
        for setting in occurrences(parser, &matches) {
            match (setting.flag.as_str(), &setting.value) {
                ("config", Some(path)) => self.read_file(parser, path, depth + 1)?,
                ("recipe", Some(name)) => {
                    let recipe = recipe(name).map_err(CommandError::Usage)?;
                    self.recipes.push(recipe);
                    self.read_lines(parser, name, recipe, depth)?;
                }
                _ => self.list.push(setting),
            }
        }
        Ok(())
    }

    fn read_file(
        &mut self,
        parser: &mut Command,
        path: &str,
        depth: usize,
    ) -> Result<(), CommandError> {
        if depth > MAX_DEPTH {
            return Err(CommandError::Usage("settings files include each other in a cycle".into()));
        }
        let text = text_file::read(path)
            .map_err(|error| CommandError::Usage(format!("--config: {path}: {error}")))?;
        // The conversion is lossy because a comment may be in any encoding.
        self.read_lines(parser, path, &String::from_utf8_lossy(&text), depth)
    }

    fn read_lines(
        &mut self,
        parser: &mut Command,
        source: &str,
        text: &str,
        depth: usize,
    ) -> Result<(), CommandError> {
        for (number, line) in settings_file::lines(text) {
            let read = match settings_file::parse_line(line, |flag| is_free_text(parser, flag)) {
                Ok(None) => Ok(()),
                Ok(Some((flag, value))) => {
                    let setting = Setting { flag: flag.into(), value: value.map(Into::into) };
                    self.read_arguments(parser, &[setting.to_argument().into()], depth)
                }
                Err(cause) => Err(CommandError::Usage(cause.into())),
            };
            read.map_err(|error| error.with_location(&format!("{source}, line {number}")))?;
        }
        Ok(())
    }

    /// Formats the effective settings as the lines of a settings file, without secrets. `store` is
    /// the store's URL, which may come from a file or the environment.
    pub fn to_lines(&self, parser: &mut Command, store: Option<&str>) -> Vec<String> {
        let mut lines = Vec::new();
        for (index, setting @ Setting { flag, value }) in self.list.iter().enumerate() {
            let Some(arg) = find(parser, flag).cloned() else { continue };
            let is_overridden = !matches!(arg.get_action(), ArgAction::Append)
                && self.list[index + 1..].iter().any(|later| later.flag == *flag);
            if is_overridden || ["check", "store", "store-file"].contains(&flag.as_str()) {
                continue;
            }
            let line = settings_file::format_line((flag, value.as_deref()));
            // The comment shows the unit of a bare number.
            let matches = parse(parser, [setting.to_argument()]).unwrap_or_default();
            lines.push(match parsed::<Duration>(&matches, &arg) {
                Some(time) => format!("{line}  # {}", time_format::duration(*time)),
                None => line,
            });
        }
        lines.extend(store.map(|url| settings_file::format_line(("store", Some(&redact(url))))));
        lines
    }
}

/// Parses arguments that do not start with the program's name.
pub fn parse(
    parser: &mut Command,
    arguments: impl IntoIterator<Item: Into<OsString>>,
) -> Result<ArgMatches, CommandError> {
    let arguments = ["proxy".into()].into_iter().chain(arguments.into_iter().map(Into::into));
    parser
        .try_get_matches_from_mut(arguments)
        .map_err(|error| CommandError::Usage(describe(&error)))
}

/// Returns the settings of a recipe.
pub fn recipe(name: &str) -> Result<&'static str, String> {
    let recipes = RECIPES.split("\n\n").filter_map(|it| it.strip_prefix('[')?.split_once("]\n"));
    let wanted = if name.eq_ignore_ascii_case("woocommerce") { "wordpress" } else { name };
    let found = recipes.clone().find(|(name, _)| name.eq_ignore_ascii_case(wanted));
    found.map(|(_, recipe)| recipe).ok_or_else(|| {
        let names: Vec<_> = recipes.map(|(name, _)| name).collect();
        format!("expected one of {}", names.join(", "))
    })
}

/// Returns the flags that were given, in command-line order.
fn occurrences(parser: &Command, matches: &ArgMatches) -> Vec<Setting> {
    let mut found = Vec::new();
    for arg in parser.get_arguments() {
        let id = arg.get_id().as_str();
        let Some(flag) = arg.get_long() else { continue };
        if matches.value_source(id) != Some(ValueSource::CommandLine) {
            continue;
        }
        let mut indices = matches.indices_of(id).into_iter().flatten();
        for words in matches.get_raw_occurrences(id).into_iter().flatten() {
            // A list with spaces after its commas arrives as several words, each with an index.
            let words: Vec<_> = words.map(|word| word.to_string_lossy()).collect();
            let index = indices.by_ref().take(words.len()).last();
            let value = arg.get_action().takes_values().then(|| words.join(" "));
            found.push((index, Setting { flag: flag.into(), value }));
        }
    }
    found.sort_by_key(|(index, _)| *index);
    found.into_iter().map(|(_, setting)| setting).collect()
}

fn find<'c>(parser: &'c Command, flag: &str) -> Option<&'c Arg> {
    parser.get_arguments().find(|arg| arg.get_long() == Some(flag))
}

fn parsed<'m, T: Any + Clone + Send + Sync>(matches: &'m ArgMatches, arg: &Arg) -> Option<&'m T> {
    matches.try_get_one(arg.get_id().as_str()).ok().flatten()
}

fn is_free_text(parser: &Command, flag: &str) -> bool {
    let names = find(parser, flag).and_then(Arg::get_value_names).unwrap_or_default();
    names.iter().any(|name| name == "FILE" || name == "URL")
}

/// Masks the credentials and the parameters of a store's URL.
fn redact(url: &str) -> String {
    let (scheme, rest) = url.split_once(':').unwrap_or_default();
    if scheme == "sqlite" || url == "memory:" {
        return if may_contain_password(rest) { format!("{scheme}:***") } else { url.into() };
    }
    if !scheme.chars().all(|it| it.is_ascii_alphanumeric() || "+-._".contains(it)) {
        return "***".into();
    }
    let (address, query) = rest.split_once('?').map_or((rest, None), |(a, q)| (a, Some(q)));
    // An `@` after the `?` means that a password contains `@` or `?`. The password's position is
    // then unknown, so everything after the scheme is masked.
    let address = address.strip_prefix("//").filter(|_| !query.is_some_and(|it| it.contains('@')));
    let Some(address) = address else { return format!("{scheme}:***") };
    let (credentials, host) = address.rsplit_once('@').map_or(("", address), |it| ("***@", it.1));
    // A mistyped URL can have its password in a setting, or in the place of a port.
    let is_port =
        |text: &str| text.split([',', '/']).next().is_some_and(|port| port.parse::<u16>().is_ok());
    let is_ipv6 =
        |text: &str| text.split('%').next().is_some_and(|it| it.parse::<Ipv6Addr>().is_ok());
    let has_only_ports =
        host.split(['[', ']']).all(|part| is_ipv6(part) || part.split(':').skip(1).all(is_port));
    if !has_only_ports || host.contains('=') || host.contains("%40") {
        return format!("{scheme}:***");
    }
    format!("{scheme}://{credentials}{host}{}", if query.is_some() { "?***" } else { "" })
}

/// Returns whether the path of a SQLite file contains a second URL or a password setting.
fn may_contain_password(path: &str) -> bool {
    let path = path.to_ascii_lowercase();
    ["://", "password=", "passwd=", "pass=", "pwd="].iter().any(|part| path.contains(part))
}

#[cfg(test)]
mod tests {
    use super::redact;

    #[test]
    fn redacted_urls_have_no_password() {
        for (url, redacted) in [
            ("sqlite:keys.db", "sqlite:keys.db"),
            ("redis://cache:6379/2", "redis://cache:6379/2"),
            ("postgres://ada:ses@me@db/shop", "postgres://***@db/shop"),
            ("postgresql+psycopg://ada:sesame@db/shop", "postgresql+psycopg://***@db/shop"),
            ("valkeys://:sesame@cache", "valkeys://***@cache"),
            ("postgres://db/shop?password=sesame", "postgres://db/shop?***"),
            ("postgres://db/shop?password=ses@me", "postgres:***"),
            ("mysql://ada:ses?ame@db/shop", "mysql:***"),
            ("postgres://db/shop&password=sesame", "postgres:***"),
            ("postgres://ada:sesame/shop", "postgres:***"),
            ("redis-cluster://[::1]:7000,cache:7001", "redis-cluster://[::1]:7000,cache:7001"),
            ("sqlite:C:/ada@home/keys.db", "sqlite:C:/ada@home/keys.db"),
            ("sqlite:keys.db,postgres://ada:sesame@db/shop", "sqlite:***"),
            ("password=sesame host=::1", "***"),
            ("postgres://[::1]/ada:sesame", "postgres:***"),
            ("postgres:host=db password=sesame", "postgres:***"),
        ] {
            assert_eq!(redact(url), redacted);
        }
    }
}
