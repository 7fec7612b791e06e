//! Finds what waits for a decision. No index has it, since each claim would pay for that. So the table is read, a part at a time.
//!
//! That may take longer than a call has time. Then the call says so, and the next one goes on where it stopped.

use std::time::{Duration, Instant};

use crate::error::{Error, ErrorKind};
use crate::platform::sync::Mutex;
use crate::store::Undecided;

/// For how long a search that was broken off can go on.
const FRESH: Duration = Duration::from_secs(60);

/// `P`: a place in the table.
#[derive(Default)]
pub(in crate::store) struct PlaceSearch<P> {
    /// What was found, where it goes on, and when it was broken off.
    broken_off: Mutex<Option<(Vec<Undecided>, P, Instant)>>,
}

impl<P: Copy + Default> PlaceSearch<P> {
    /// `look` reads the part of the table that begins at a place, for so many records at most. It also says where the next part begins,
    /// unless it was the last.
    pub fn run(
        &self,
        max: usize,
        deadline: Instant,
        mut look: impl FnMut(P, usize) -> Result<(Vec<Undecided>, Option<P>), Error>,
    ) -> Result<Vec<Undecided>, Error> {
        let begun = Instant::now();
        let until = begun + deadline.saturating_duration_since(begun) / 4 * 3;
        let broken_off = self.broken_off.lock().take().filter(|(.., at)| at.elapsed() < FRESH);
        let (mut found, mut place) =
            broken_off.map_or_else(Default::default, |(found, place, _)| (found, place));
        while found.len() < max {
            let is_late = Instant::now() > until;
            let looked = if is_late { Err(too_many()) } else { look(place, max - found.len()) };
            match looked {
                Ok((more, next)) => {
                    found.extend(more);
                    let Some(next) = next else { break };
                    place = next;
                }
                Err(error) => {
                    *self.broken_off.lock() = Some((found, place, Instant::now()));
                    return Err(error);
                }
            }
        }
        found.truncate(max);
        Ok(found)
    }
}

fn too_many() -> Error {
    let detail = "there are too many records to look through them in this time; call again, and the search goes on where it stopped";
    Error::new(ErrorKind::Timeout, detail)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::RecordKey;

    #[test]
    fn what_takes_too_long_goes_on_where_it_stopped() {
        let search = PlaceSearch::default();
        let key = |place: u8| RecordKey::new("scope", [place]).expect("a short scope");
        let mut places = Vec::new();
        let found = loop {
            let deadline = Instant::now() + Duration::from_millis(1);
            let looked = search.run(9, deadline, |place: u8, _| {
                while Instant::now() <= deadline {}
                places.push(place);
                if places.len() == 2 {
                    return Err(Error::store("lost"));
                }
                Ok((vec![Undecided::new(key(place), 1, None)], (place < 3).then_some(place + 1)))
            });
            match looked {
                Ok(found) => break found,
                Err(error) => {
                    assert!(matches!(error.kind(), ErrorKind::Store | ErrorKind::Timeout));
                }
            }
        };
        assert_eq!(places, [0, 1, 1, 2, 3]);
        assert_eq!(found.into_iter().map(|it| it.key).collect::<Vec<_>>(), [0, 1, 2, 3].map(key));
    }
}
