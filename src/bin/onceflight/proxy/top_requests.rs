//! Tracks the most frequently deduplicated requests in bounded memory.

use std::collections::HashMap;

use parking_lot::Mutex;

/// The number of tracked names. The counts of the most frequent names are accurate, unless more
/// than this many names occur with a similar frequency.
const CAPACITY: usize = 256;

/// Names are truncated to this many characters.
const MAX_NAME_LEN: usize = 120;

/// Counts names with the Space-Saving algorithm. A new name replaces the least frequent one and
/// inherits its count, so a frequent name is never missed but may be overcounted.
#[derive(Default)]
pub struct TopRequests(Mutex<HashMap<String, u64>>);

impl TopRequests {
    pub fn count(&self, name: &str) {
        let end = name.char_indices().nth(MAX_NAME_LEN).map_or(name.len(), |(end, _)| end);
        let name = &name[..end];
        let mut counts = self.0.lock();
        if let Some(count) = counts.get_mut(name) {
            *count += 1;
            return;
        }
        let least =
            counts.iter().min_by_key(|(_, count)| **count).filter(|_| counts.len() >= CAPACITY);
        let inherited = least.map(|(name, _)| name.clone()).and_then(|name| counts.remove(&name));
        counts.insert(name.to_owned(), 1 + inherited.unwrap_or(0));
    }

    /// Returns the `max` most frequent names.
    pub fn top(&self, max: usize) -> Vec<(String, u64)> {
        let mut all = Vec::from_iter(self.0.lock().clone());
        all.sort_by(|(name, count), (other, others)| others.cmp(count).then(name.cmp(other)));
        all.truncate(max);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_name_survives_many_rare_ones() {
        let top_requests = TopRequests::default();
        for number in 0..10 * CAPACITY {
            top_requests.count(&format!("/{number}"));
            top_requests.count("/busy");
        }
        let top = top_requests.top(3);
        assert_eq!((top.len(), top[0].0.as_str()), (3, "/busy"));
        assert_eq!(top[0].1, 10 * CAPACITY as u64);
        top_requests.count(&"ä".repeat(MAX_NAME_LEN));
    }
}
