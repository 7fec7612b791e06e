//! The fields of a form, and their canonical order.

use std::borrow::Cow;
use std::mem;
use std::ops::Range;

use crate::fingerprint::Fingerprinter;

/// Maximum number of fields. A form with more fields is compared by its bytes. That is rare,
/// because servers have lower limits.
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
    /// For any other field, returns the field's own name.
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

/// Splits the fields into groups, such that the order of the groups doesn't matter. Returns the
/// groups, sorted by each group's lowest list name.
///
/// The fields of a list stay in one group, because their order matters to servers. Any fields
/// between them belong to that group too: in `article=5&gift=on&article=7`, the position of `gift`
/// says that article 5 is the gift.
fn groups(fields: &[FormField]) -> impl Iterator<Item = Range<usize>> {
    let lists: Vec<_> = fields.iter().map(FormField::list).collect();
    let mut by_list: Vec<_> = (0..fields.len()).collect();
    by_list.sort_by_key(|&at| lists[at]);
    // For each field, `last` holds the index of the last field in the same list.
    let mut last = vec![0; fields.len()];
    for same in by_list.chunk_by(|&a, &b| lists[a] == lists[b]) {
        for &at in same {
            last[at] = same[same.len() - 1];
        }
    }
    let mut groups = Vec::new();
    let mut group = 0..0;
    // The vector is reused for the index of each field's group, which saves an allocation.
    let mut group_of = last;
    for (at, slot) in group_of.iter_mut().enumerate() {
        let last_in_list = mem::replace(slot, groups.len());
        group.end = group.end.max(last_in_list + 1);
        if group.end == at + 1 {
            groups.push(group.clone());
            group.start = group.end;
        }
    }
    // The first field of a group takes the group's range, so its other fields yield an empty range.
    by_list.into_iter().map(move |at| mem::take(&mut groups[group_of[at]]))
}
