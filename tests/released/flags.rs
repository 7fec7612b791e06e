//! Every released command accepts its released flags, with the same defaults.

use std::fs;
use std::process::{Command, Output, Stdio};

use test_support::temp_dir;

/// Each line is one accepted use of a flag. `FILE` stands for an existing, empty file. A default
/// follows `=>`, with the equivalent spellings that the help may use separated by `|`.
///
/// The backend timeout was 30000 in the first release, which rejected slow pages.
const PROXY: &str = "
    --config FILE
    --recipe wordpress
    --recipe WooCommerce
    --recipe mediawiki
    --recipe drupal
    --recipe django
    --recipe rails
    --recipe laravel
    --recipe express
    --recipe php
    --check
    --backend http://127.0.0.1:9000/prefix
    --backend unix:/run/shop.sock:/prefix
    --backend-http2
    --backend-cert FILE
    --backend-key FILE
    --backend-host shop.example
    --error-page FILE
    --listen 127.0.0.1:8080 => 127.0.0.1:8080
    --listen :8080
    --store sqlite:keys.db => memory
    --store-file FILE
    --admin 127.0.0.1:0
    --tls-cert FILE
    --tls-key FILE
    --forwarded
    --via
    --observe
    --require-key
    --strict-keys
    --lenient-keys
    --created-then-ok
    --unique-keys
    --scope-header X-Tenant => Authorization
    --caller-cookie wordpress_logged_in_*
    --alias shop.example
    --ignore-field sent_at
    --one-host
    --ttl 500ms => 24h|1d
    --ttl 1h30m
    --ttl 7d
    --lease 10m => 30s
    --at-most-once
    --hold
    --take-over
    --replay-all
    --login-pages login,/session/new
    --login-pages login, /session/new
    --old-names
    --badges
    --coalesce get,head,post,put,patch,delete,options => get,head
    --coalesce GET, POST
    --public /blog/*
    --ignore-header X-Trace
    --count-header X-Forwarded-For
    --ignore-cookie _ab*
    --count-cookie *
    --ignore-parameter ref
    --count-parameter utm_source
    --ignore-writes /analytics/*
    --window-ms 100 => 0|0s
    --apart-ms 100 => 600000|10m
    --wait-ms 100 => 30000|30s
    --wait-ms 0 => 60000|60s|1m
    --backend-timeout-ms 100 => 600000|10m
    --restart-wait-ms 0 => 10000|10s
    --client-timeout-ms 100 => 60000|60s|1m
    --shutdown-delay-ms 100 => 0|0s
    --drain-ms 0 => 30000|30s
    --max-body 1024 => 16777216|16 MiB
    --max-body-memory 1048576 => 1073741824|1 GiB
    --max-kept 1024 => 1073741824|1 GiB
    --max-connections 1
    --max-in-flight 1 => 65536
    --verbose
    -v
    --explain
    --log text => text
    --log json
    --demo-exit";

const RUN: &str = "
    --store sqlite:jobs.db
    --store-file FILE
    --key report
    --once-a minute
    --once-a hour
    --once-a day
    --once-a week
    --once-a month
    --once-a 15m
    --once-a 6h
    --zone UTC => UTC
    --ttl 1h30m
    --retry-failed
    --skip
    --wait 10m
    --no-capture
    --anew
    --time-limit 10m
    --at-most-once
    --anyway
    --lease 1s => 30s
    --verbose
    -v";

const CHECK: &str = "
    --method PATCH => POST
    -X PUT
    --header X-Tenant:7
    -H X-Tenant:7
    --body tea
    -d tea
    --body-file FILE
    --body-file -
    --other-body coffee
    --parallel 100 => 10
    --timeout 500ms => 30s";

/// `inspect`, `evict` and `purge` all accept these, including those that they ignore.
const OPERATE: &str = "
    --store sqlite:keys.db
    --store-file FILE
    --key 4f2c81
    --response
    --max 7
    --url http://127.0.0.1:8080/orders
    --path /orders
    --method PATCH
    --principal ada
    --alias shop.example
    --unique-keys
    --scope orders";

const COMMANDS: [(&str, &str); 8] = [
    ("proxy", PROXY),
    ("run", RUN),
    ("check", CHECK),
    ("inspect", OPERATE),
    ("inspect", "--json \n --unknown \n --max 7 => 100 \n --method PUT => POST"),
    ("evict", OPERATE),
    ("evict", "--all"),
    ("purge", OPERATE),
];

/// Returns the arguments and the default of each line.
fn uses(flags: &str) -> impl Iterator<Item = (Vec<&str>, Option<&str>)> {
    flags.trim().lines().map(|line| {
        let (line, default) = line.split_once("=>").map_or((line, None), |(a, b)| (a, Some(b)));
        (line.split_whitespace().collect(), default.map(str::trim))
    })
}

/// Runs the program. `ONCEFLIGHT_PROGRAM` selects another build, so that the lists above can be
/// verified against the release itself.
fn run(arguments: &[&str]) -> Output {
    let program = std::env::var_os("ONCEFLIGHT_PROGRAM");
    let mut command = Command::new(program.unwrap_or(env!("CARGO_BIN_EXE_onceflight").into()));
    command.args(arguments).env_remove("ONCEFLIGHT_SECRET").env_remove("ONCEFLIGHT_STORE");
    command.stdin(Stdio::null()).output().expect("the program starts")
}

/// Parses the arguments without executing the command: a final `--help` succeeds only if
/// everything before it is valid. Returns the error message otherwise.
fn rejection(command: &str, arguments: &[&str]) -> Option<String> {
    let output = run(&[&[command], arguments, &["--help"]].concat());
    let error = String::from_utf8_lossy(&output.stderr);
    let is_accepted = output.status.success() && !output.stdout.is_empty();
    (!is_accepted).then(|| format!("{command} {}: {error}", arguments.join(" ")))
}

#[test]
fn every_flag_is_accepted() {
    let directory = temp_dir();
    let file = directory.path().join("empty");
    fs::write(&file, "").expect("a file");
    let file = file.to_str().expect("text");
    let mut rejected = Vec::new();
    for (command, flags) in COMMANDS {
        for (words, _) in uses(flags) {
            let words: Vec<_> = words.iter().map(|&w| if w == "FILE" { file } else { w }).collect();
            // The released parser accepts `--flag=value`, and lets any flag be repeated.
            let joined = words.join("=");
            let has_one_value = words.len() == 2 && words[0].starts_with("--");
            let again = if has_one_value { &[joined.as_str()][..] } else { &words };
            rejected.extend(rejection(command, &[&words, again].concat()));
        }
    }
    assert!(rejected.is_empty(), "{}", rejected.join("\n"));
}

/// Without this, [`every_flag_is_accepted`] could pass because `--help` hides errors.
#[test]
fn unknown_flag_is_rejected_before_help() {
    for (command, _) in COMMANDS {
        let output = run(&[command, "--never-released", "--help"]);
        let usage_error = if command == "run" { 125 } else { 2 };
        assert_eq!(output.status.code(), Some(usage_error), "{command}");
    }
}

#[test]
fn proxy_configuration_file_accepts_every_flag() {
    let directory = temp_dir();
    let (empty, config) = (directory.path().join("empty"), directory.path().join("proxy.conf"));
    fs::write(&empty, "").expect("a file");
    let mut rejected = Vec::new();
    // Flags that exclude or require each other are left to the command line test.
    let is_independent = |flag: &str| {
        flag.starts_with("--")
            && !["--store", "--take-over", "--check", "--demo-exit"].contains(&flag)
            && !["-cert", "-key", "-file"].iter().any(|suffix| flag.ends_with(suffix))
    };
    let lines: Vec<_> = uses(PROXY)
        .filter(|(words, _)| is_independent(words[0]))
        .map(|(words, _)| words.join(" ").replace("FILE", empty.to_str().expect("text")))
        .collect();
    for dashes in [0, 2] {
        let text: Vec<_> = lines.iter().map(|line| &line[dashes..]).collect();
        fs::write(&config, format!("# A comment.\n\n{}\n", text.join("\n"))).expect("a file");
        let output = run(&["proxy", "--config", config.to_str().expect("text"), "--check"]);
        if !output.status.success() {
            rejected.push(String::from_utf8_lossy(&output.stderr).into_owned());
        }
    }
    assert!(rejected.is_empty(), "{}", rejected.join("\n"));
}

#[test]
fn help_and_version_are_available() {
    for arguments in [&["--help"][..], &["-h"], &["help"], &["--version"], &["-V"]] {
        assert!(run(arguments).status.success(), "{arguments:?}");
    }
    for arguments in [&["man"][..], &["completions", "bash"], &["completions", "zsh"]] {
        assert!(run(arguments).status.success(), "{arguments:?}");
    }
    for (command, _) in COMMANDS {
        for arguments in [[command, "-h"], ["help", command]] {
            assert!(run(&arguments).status.success(), "{arguments:?}");
        }
    }
}

/// Most defaults are too long to observe, so this reads them from the help, in any layout.
#[test]
fn help_states_released_defaults() {
    let mut changed = Vec::new();
    for (command, flags) in COMMANDS {
        let help = String::from_utf8(run(&[command, "--help"]).stdout).expect("text");
        for (words, default) in uses(flags) {
            let Some(default) = default else { continue };
            let entry = entry(&help, words[0]);
            let mut spellings = default.split('|');
            if !spellings.any(|spelling| tokens(&entry).contains(&tokens(spelling))) {
                changed
                    .push(format!("{command} {}: the default was {default}:\n{entry}", words[0]));
            }
        }
    }
    assert!(changed.is_empty(), "{}", changed.join("\n"));
}

/// Returns the lines of the help that describe a flag: those that start with it, and their
/// continuations, which are indented further.
fn entry(help: &str, flag: &str) -> String {
    const MAX_FLAG_INDENT: usize = 8;
    let mut is_inside = false;
    let lines = help.lines().filter(|line| {
        let text = line.trim_start();
        if !text.is_empty() && line.len() - text.len() <= MAX_FLAG_INDENT {
            let mut names = text.split([' ', ',', '=']).filter(|word| !word.is_empty());
            is_inside = text.starts_with('-') && names.by_ref().take(2).any(|name| name == flag);
        }
        is_inside
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Reduces text to its words and numbers, each between spaces, so that "30000" is not found in
/// "300000", and "16MiB" equals "16 MiB".
fn tokens(text: &str) -> String {
    let text = text.to_lowercase().replace("mib", " mib").replace("gib", " gib");
    let words: Vec<_> =
        text.split(|c: char| !c.is_alphanumeric()).filter(|w| !w.is_empty()).collect();
    format!(" {} ", words.join(" "))
}
