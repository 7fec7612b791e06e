//! Names of headers pass as they were written: some programs know `SOAPAction` in no other spelling.

use http::HeaderName;
use httparse::Header;

/// In the extensions of a message. Its first half has the names, each behind a byte with its length. The second half is the same
/// in lower case.
#[derive(Clone)]
pub struct Spelling(Vec<u8>);

impl Spelling {
    /// `None`: all are in lower case.
    pub fn of(headers: &[Header<'_>]) -> Option<Self> {
        let names = || headers.iter().map(|header| header.name.as_bytes());
        names().flatten().find(|byte| byte.is_ascii_uppercase())?;
        let mut all = Vec::with_capacity(2 * names().map(|name| 1 + name.len()).sum::<usize>());
        for name in names() {
            let Ok(len) = u8::try_from(name.len()) else { continue };
            all.push(len);
            all.extend_from_slice(name);
        }
        let half = all.len();
        all.extend_from_within(..);
        all[half..].make_ascii_lowercase();
        Some(Self(all))
    }

    pub fn find(&self, name: &HeaderName) -> Option<&[u8]> {
        let (name, (written, lower)) =
            (name.as_str().as_bytes(), self.0.split_at(self.0.len() / 2));
        let mut at = 0;
        while let Some(len) = written.get(at) {
            let place = at + 1..at + 1 + usize::from(*len);
            at = place.end;
            if lower[place.clone()] == *name {
                return Some(&written[place]);
            }
        }
        None
    }
}
