//! A file to which all workers append events. Its length serves as their common clock.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::marker::PhantomData;
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub struct Log<E> {
    path: PathBuf,
    file: File,
    event: PhantomData<E>,
}

impl<E: Serialize + DeserializeOwned> Log<E> {
    pub fn open(path: PathBuf) -> Self {
        let file = OpenOptions::new().create(true).append(true).open(&path).unwrap();
        Self { path, file, event: PhantomData }
    }

    /// Returns the current time. A lower time is earlier, whereas equal times have no order.
    pub fn now(&self) -> u64 {
        self.file.metadata().unwrap().len()
    }

    /// Appends an event with one write, so that the lines of several processes don't mix.
    pub fn append(&self, event: &E) {
        let line = serde_json::to_string(event).unwrap() + "\n";
        assert_eq!((&self.file).write(line.as_bytes()).unwrap(), line.len());
    }

    /// Returns all events, except one that is still being written.
    pub fn events(&self) -> Vec<E> {
        let text = fs::read_to_string(&self.path).unwrap();
        let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        lines.map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}
