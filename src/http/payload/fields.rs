//! The fields of a form, and their canonical order.

use std::borrow::Cow;
use std::mem;
use std::ops::Range;

use crate::fingerprint::Fingerprinter;

/// Maximum number of fields. A larger form is compared by its bytes, and servers have lower limits
/// anyway.
pub(super) const MAX_FIELDS: usize = 10_000;

pub(super) struct FormField<'b> {
    pub name: Cow<'b, [u8]>,
    /// The headers of a multipart part, which include its name.
    pub headers: Option<Vec<u8>>,
    pub content: Cow<'b, [u8]>,
    pub is_file: bool,
}

impl FormField<'_> {
    /// Returns the name of the field's list: `item` for `item[]`, `item[0]` and `item[][count]`.
    /// Any other field's list has the field's own name.
    fn list(&self) -> &[u8] {
        let begins = |pair: &[u8]| matches!(pair, [b'[', b']' | b'0'..=b'9']);
        let end = self.name.windows(2).position(begins);
        &self.name[..end.unwrap_or(self.name.len())]
    }
}

pub(super) fn write(to: &mut Fingerprinter, kind: &str, fields: &[FormField]) {
    to.field(kind);
    for group in groups(fields) {
        for field in &fields[group] {
            to.field(field.headers.as_deref().unwrap_or(&field.name)).field(&field.content);
        }
    }
}

/// Returns groups of fields, sorted by the name of a list in each.
///
/// The fields of a list keep their order, because servers read them in it. So do the fields between
/// them: in `article=5&gift=on&article=7`, the gift is article 5.
fn groups(fields: &[FormField]) -> impl Iterator<Item = Range<usize>> {
    let lists: Vec<_> = fields.iter().map(FormField::list).collect();
    let mut by_list: Vec<_> = (0..fields.len()).collect();
    by_list.sort_by_key(|&at| lists[at]);
    // For each field, this first holds the index of its list's last field, and later its group.
    let mut last = vec![0; fields.len()];
    for same in by_list.chunk_by(|&a, &b| lists[a] == lists[b]) {
        for &at in same {
            last[at] = same[same.len() - 1];
        }
    }
    let mut groups = Vec::new();
    let (mut start, mut end) = (0, 0);
    for (at, last) in last.iter_mut().enumerate() {
        end = end.max(*last);
        *last = groups.len();
        if at == end {
            groups.push(start..at + 1);
            (start, end) = (at + 1, at + 1);
        }
    }
    // Each group is yielded once, and is empty for its later fields.
    by_list.into_iter().map(move |at| mem::take(&mut groups[last[at]]))
}
