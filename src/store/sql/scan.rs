//! A resumable scan for undecided records, which are records whose outcome is unknown. No index
//! covers these records, because maintaining one would slow down every claim. The table is scanned
//! in ranges instead.
//!
//! A scan might not finish before the deadline. The call then fails with a timeout, and the next
//! call resumes where the scan stopped.

use std::time::{Duration, Instant};

use crate::error::{Error, ErrorKind};
use crate::platform::sync::Mutex;
use crate::store::Undecided;

/// How long an interrupted scan can be resumed.
const RESUME_WINDOW: Duration = Duration::from_secs(60);

/// A table scan whose cursor has the type `P`.
#[derive(Default)]
pub(in crate::store) struct ResumableScan<P> {
    /// The results so far, the cursor, and the time of the interruption.
    interrupted: Mutex<Option<(Vec<Undecided>, P, Instant)>>,
}

impl<P: Copy + Default> ResumableScan<P> {
    /// Runs or resumes the scan. `read_range` takes a cursor and a record limit. The closure
    /// returns the records that it found and the next cursor, which is `None` after the last range.
    pub fn run(
        &self,
        max: usize,
        deadline: Instant,
        mut read_range: impl FnMut(P, usize) -> Result<(Vec<Undecided>, Option<P>), Error>,
    ) -> Result<Vec<Undecided>, Error> {
        let start = Instant::now();
        let until = start + deadline.saturating_duration_since(start) / 4 * 3;
        let interrupted =
            self.interrupted.lock().take().filter(|(.., at)| at.elapsed() < RESUME_WINDOW);
        let (mut found, mut cursor) =
            interrupted.map_or_else(Default::default, |(found, cursor, _)| (found, cursor));
        while found.len() < max {
            let is_out_of_time = Instant::now() > until;
            let result = if is_out_of_time {
                Err(scan_timeout())
            } else {
                read_range(cursor, max - found.len())
            };
            match result {
                Ok((more, next)) => {
                    found.extend(more);
                    let Some(next) = next else { break };
                    cursor = next;
                }
                Err(error) => {
                    *self.interrupted.lock() = Some((found, cursor, Instant::now()));
                    return Err(error);
                }
            }
        }
        found.truncate(max);
        Ok(found)
    }
}

fn scan_timeout() -> Error {
    let detail =
        "there are too many records to scan before the deadline; call again to resume the scan";
    Error::new(ErrorKind::Timeout, detail)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::RecordKey;

    #[test]
    fn interrupted_scan_resumes_at_cursor() {
        let scan = ResumableScan::default();
        let key = |cursor: u8| RecordKey::new("scope", [cursor]).expect("a short scope");
        let mut cursors = Vec::new();
        let found = loop {
            let deadline = Instant::now() + Duration::from_millis(1);
            let result = scan.run(9, deadline, |cursor: u8, _| {
                while Instant::now() <= deadline {}
                cursors.push(cursor);
                if cursors.len() == 2 {
                    return Err(Error::store("lost"));
                }
                Ok((vec![Undecided::new(key(cursor), 1, None)], (cursor < 3).then_some(cursor + 1)))
            });
            match result {
                Ok(found) => break found,
                Err(error) => {
                    assert!(matches!(error.kind(), ErrorKind::Store | ErrorKind::Timeout));
                }
            }
        };
        assert_eq!(cursors, [0, 1, 1, 2, 3]);
        assert_eq!(found.into_iter().map(|it| it.key).collect::<Vec<_>>(), [0, 1, 2, 3].map(key));
    }
}
