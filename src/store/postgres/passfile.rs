//! Password files in libpq's format. Each line is `HOST:PORT:DATABASE:USER:PASSWORD`, and the first
//! matching line wins.

use std::path::{Path, PathBuf};
use std::{env, fs};

use tokio_postgres::Config;

/// Returns the path of the default password file.
pub(super) fn default_path() -> Option<PathBuf> {
    if cfg!(windows) {
        return Some(Path::new(&env::var_os("APPDATA")?).join("postgresql/pgpass.conf"));
    }
    Some(env::home_dir()?.join(".pgpass"))
}

/// Looks up the password for a connection.
pub(super) fn password(file: &Path, host: &str, port: u16, config: &Config) -> Option<String> {
    let found = fs::metadata(file).ok().filter(fs::Metadata::is_file)?; // Reading a FIFO would block.
    if is_accessible_to_others(&found) {
        log::warn!(target: "onceflight", "{} is ignored because other users may read it; run chmod 0600 on it", file.display());
        return None;
    }
    let user = config.get_user()?;
    let database = config.get_dbname().unwrap_or(user);
    find(&fs::read_to_string(file).ok()?, [host, &port.to_string(), database, user])
}

/// Returns whether the group or other users have any permissions on the file.
#[cfg(unix)]
fn is_accessible_to_others(file: &fs::Metadata) -> bool {
    std::os::unix::fs::MetadataExt::mode(file) & 0o077 != 0
}

#[cfg(not(unix))]
fn is_accessible_to_others(_: &fs::Metadata) -> bool {
    false
}

fn find(text: &str, wanted: [&str; 4]) -> Option<String> {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.map(fields).find_map(|fields| {
        let (password, names) = fields.get(4).zip(fields.get(..4))?;
        let matches = names.iter().zip(wanted).all(|(name, value)| name == "*" || name == value);
        matches.then(|| password.clone())
    })
}

/// Splits a line at colons. A backslash escapes a colon or another backslash.
fn fields(line: &str) -> Vec<String> {
    let mut fields = vec![String::new()];
    let mut rest = line.chars();
    while let Some(next) = rest.next() {
        match next {
            ':' => fields.push(String::new()),
            next => {
                let next = if next == '\\' { rest.next().unwrap_or(next) } else { next };
                fields.last_mut().expect("the list starts with one field").push(next);
            }
        }
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_line_wins() {
        let text = "# shops\ndb:5432:shop:ada:t\\:e\\\\a\n*:*:*:ada:coffee\n::1\n";
        let find = |host, user| find(text, [host, "5432", "shop", user]);
        assert_eq!(find("db", "ada").as_deref(), Some("t:e\\a"));
        assert_eq!(find("other", "ada").as_deref(), Some("coffee"));
        assert_eq!(find("db", "bob"), None);
    }
}
