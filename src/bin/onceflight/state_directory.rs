//! The directory in which `run` and the proxy keep their records if no store is configured.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{env, io};

use onceflight::Error;

/// Returns the user's state directory.
pub fn path() -> io::Result<PathBuf> {
    let named = env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let default =
        || env::home_dir().filter(|home| home.is_absolute()).map(|home| home.join(".local/state"));
    let state = named.or_else(default).ok_or_else(|| {
        io::Error::other("this user has no home directory; set XDG_STATE_HOME, or add --store")
    })?;
    Ok(state.join("onceflight"))
}

/// Creates a directory that only its owner can read, since it holds responses and the output of
/// jobs.
pub fn make_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// Returns the URL of an SQLite file in the state directory.
pub fn store_url(file_name: &str) -> io::Result<String> {
    let file = path()?.join(file_name);
    let text = file.to_str().ok_or_else(|| {
        io::Error::other(format!("{} is not valid UTF-8; set XDG_STATE_HOME", file.display()))
    })?;
    Ok(format!("sqlite:{text}"))
}

/// Like [`store_url`], but also creates the directory.
pub fn prepare_store(file_name: &str) -> Result<String, Error> {
    let failed = |error: io::Error| Error::store(error.to_string());
    let directory = path().map_err(failed)?;
    make_private(&directory).map_err(|error| {
        let remedy = "set XDG_STATE_HOME, or add --store";
        Error::store(format!("{} cannot be created: {error}; {remedy}", directory.display()))
    })?;
    store_url(file_name).map_err(failed)
}
