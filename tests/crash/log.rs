//! A file to which all workers append events. Its length serves as their common clock.
//!
//! The kernel copies a write one page at a time. A reader can therefore see the first part of an
//! event, and a SIGKILL can leave that part in the file for good. Each event *begins* with a line
//! break, so that a truncated event never damages the next one.

use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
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
    #[allow(dead_code, reason = "only the histories need a clock, and some builds lack them")]
    pub fn now(&self) -> u64 {
        self.file.metadata().unwrap().len()
    }

    /// Appends an event with one write, so that the lines of several processes don't mix.
    pub fn append(&self, event: &E) {
        let line = format!("\n{}", serde_json::to_string(event).unwrap());
        assert_eq!((&self.file).write(line.as_bytes()).unwrap(), line.len());
    }

    /// Returns all events that were written completely.
    pub fn events(&self) -> Vec<E> {
        self.events_from(&mut 0)
    }

    /// Returns the complete events from `offset` on, and moves `offset` to the start of the last
    /// event. The next call reads that event again, because it may have been incomplete.
    pub fn events_from(&self, offset: &mut u64) -> Vec<E> {
        let mut file = File::open(&self.path).unwrap();
        file.seek(SeekFrom::Start(*offset)).unwrap();
        let mut text = String::new();
        file.read_to_string(&mut text).unwrap();
        *offset += text.rfind('\n').unwrap_or(0) as u64;
        let parse = |line| match serde_json::from_str(line) {
            Ok(event) => Some(event),
            Err(error) if error.is_eof() => None,
            Err(error) => panic!("{line}: {error}"),
        };
        text.lines().filter_map(parse).collect()
    }
}

#[test]
fn truncated_event_is_skipped_wherever_it_ends() {
    type Event = (u64, Option<u64>, String);
    let event = |number| (number, None, "text".to_owned());
    let directory = test_support::temp_dir();
    for missing in 1..=serde_json::to_string(&event(20)).unwrap().len() as u64 {
        let log = Log::<Event>::open(directory.path().join(missing.to_string()));
        log.append(&event(10));
        log.append(&event(20));
        log.file.set_len(log.now() - missing).unwrap();
        assert_eq!(log.events(), [event(10)]);
        log.append(&event(30));
        assert_eq!(log.events(), [event(10), event(30)]);
    }
}
