//! Fuzzes the syntax of the proxy's settings file.
//!
//! An accepted line must mean the same after `--check` has printed it, after a comment is appended,
//! and with ` = ` and quotes.

#![no_main]

#[path = "../../../src/bin/onceflight/proxy/settings_file.rs"]
mod settings_file;

use libfuzzer_sys::fuzz_target;
use settings_file::{format_line, lines, parse_line};

fuzz_target!(|data: &[u8]| {
    for (_, line) in lines(&String::from_utf8_lossy(data)) {
        assert!(!line.contains(['\r', '\n']));
        for is_free_text in [false, true] {
            let Ok(Some(entry)) = parse_line(line, |_| is_free_text) else { continue };
            let (name, value) = entry;
            let mut equivalents = vec![format!("{line} # a comment")];
            // No flag has such a name, and without its dashes the line would be a comment.
            if !name.starts_with(['#', '\u{feff}']) {
                equivalents.push(format_line(entry));
            }
            if let Some(value) = value.filter(|value| !value.contains('\'')) {
                equivalents.push(format!("--{name} = '{value}'"));
            }
            for other in equivalents {
                assert_eq!(parse_line(&other, |_| is_free_text), Ok(Some(entry)), "{other:?}");
            }
        }
    }
});
