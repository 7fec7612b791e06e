//! Connection service files in libpq's format, which define named sets of parameters.

use std::path::{Path, PathBuf};
use std::{env, fs};

/// Returns the parameters of a service. If `file` is given, only that file is read. `system` is the
/// directory of the system-wide service file.
pub(super) fn read(
    service: &str,
    file: Option<String>,
    system: Option<String>,
) -> Result<Vec<(String, String)>, String> {
    let default = || {
        let own = env::home_dir().map(|home| home.join(".pg_service.conf"));
        let system = system.unwrap_or("/etc/postgresql-common".into());
        own.into_iter().chain([Path::new(&system).join("pg_service.conf")]).collect()
    };
    let files: Vec<PathBuf> = file.map_or_else(default, |file| vec![file.into()]);
    let found = files.iter().find_map(|file| section(&fs::read_to_string(file).ok()?, service));
    found.ok_or_else(|| {
        let files: Vec<_> = files.iter().map(|file| file.display().to_string()).collect();
        format!("its service isn't in {}", files.join(" or "))
    })
}

fn section(text: &str, service: &str) -> Option<Vec<(String, String)>> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    let is_head = |line: &&str| line.starts_with('[');
    let head = format!("[{service}]");
    let lines = lines.skip_while(|line| *line != head);
    let mut lines = lines.peekable();
    lines.next()?;
    let entries = lines.take_while(|line| !is_head(line)).filter_map(|line| line.split_once('='));
    Some(entries.map(|(name, value)| (name.trim().into(), value.trim().into())).collect())
}
