//! Preserves the case of header names, because some programs recognise a name such as `SOAPAction`
//! only in that exact spelling.

use http::HeaderName;
use httparse::Header;

/// A message extension with the original header names. The first half of the buffer has the names,
/// each prefixed with a length byte. The second half is a lowercase copy.
#[derive(Clone)]
pub struct HeaderCase(Vec<u8>);

impl HeaderCase {
    /// Returns `None` if all names are lowercase.
    pub fn from_headers(headers: &[Header<'_>]) -> Option<Self> {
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
        let name = name.as_str().as_bytes();
        let (written, lower) = self.0.split_at(self.0.len() / 2);
        let mut at = 0;
        while let Some(len) = written.get(at) {
            let range = at + 1..at + 1 + usize::from(*len);
            at = range.end;
            if lower[range.clone()] == *name {
                return Some(&written[range]);
            }
        }
        None
    }
}
