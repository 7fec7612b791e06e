//! What a leader completes with, where results are bytes: in C, over a store, and in a session.
//!
//! A response is one block of memory with a count of its holders. A handle of the C ABI is a pointer to it.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ffi::c_void;
use std::fmt;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::platform::sanitizer;
use crate::table::internal::StoredResponse;

/// Stored as a response's bytes, so that releases without [`NotKept`](crate::ErrorKind::NotKept) find a
/// completed key and don't execute the work again. The NUL keeps it from being JSON or another text.
const UNKEPT: &[u8] = b"\0onceflight: the work was executed; its response was not kept";

/// What a block begins with. The data follow, and then a label or an `Object`.
#[repr(C, align(8))]
pub(crate) struct BlockHead {
    holders: AtomicU32,
    status: i32,
    data_len: u32,
    label_len: u16,
    has_object: bool,
}

/// What a leader in C may settle with in memory, beside data. The last holder of the response destroys it.
#[derive(Clone, Copy)]
pub(crate) struct Object {
    pub at: *mut c_void,
    pub destroy: Option<unsafe extern "C" fn(*mut c_void)>,
}

const HEAD: usize = size_of::<BlockHead>();
const _: () = assert!(HEAD == 16, "each response has a head");

/// The result of a leader, where results are bytes: a status, and data. It never changes, and clones share the data.
///
/// ```
/// use onceflight::Response;
///
/// let receipt = Response::new(201, b"paid");
/// assert_eq!((receipt.status(), receipt.data()), (201, &b"paid"[..]));
/// ```
#[repr(transparent)]
pub struct Response(NonNull<BlockHead>);

// SAFETY: a block never changes while it has two holders, except for their count, which is atomic. The last holder frees it.
// Who completes with an object promises that any thread may use and destroy it.
unsafe impl Send for Response {}
// SAFETY: as above.
unsafe impl Sync for Response {}

impl Response {
    /// Makes a response with any status that you like. The data is copied.
    ///
    /// # Panics
    /// If the data has 4 GiB or more. Every table has a lower limit.
    pub fn new(status: i32, data: &[u8]) -> Self {
        Self::labelled(status, data, &[])
    }

    /// With a label beside the data, in the same allocation.
    pub(crate) fn labelled(status: i32, data: &[u8], label: &[u8]) -> Self {
        let data_len = u32::try_from(data.len()).expect("limited by max_response_len");
        let label_len = u16::try_from(label.len()).expect("a label is short");
        let start = allocate(layout(data.len() + label.len()));
        let head = BlockHead {
            holders: AtomicU32::new(1),
            status,
            data_len,
            label_len,
            has_object: false,
        };
        // SAFETY: the block was just allocated, with room for the head and for both parts, and aligned for the head.
        unsafe {
            start.cast().write(head);
            start.add(HEAD).copy_from_nonoverlapping(NonNull::from(data).cast(), data.len());
            let label_at = start.add(HEAD + data.len());
            label_at.copy_from_nonoverlapping(NonNull::from(label).cast(), label.len());
        }
        Self(start.cast())
    }

    /// What stands in a record for a response that isn't kept: the work was executed.
    pub(crate) fn unkept(status: i32) -> Self {
        Self::new(status, UNKEPT)
    }

    /// Whether the response was kept. If not, it only says that the work was done: callers of a table get
    /// [`NotKept`](crate::ErrorKind::NotKept), and operators see it in the record.
    #[cfg(any(feature = "store", feature = "capi-core"))]
    pub fn is_kept(&self) -> bool {
        self.data() != UNKEPT
    }

    /// A response that has an object, in the place of its label.
    pub(crate) fn with_object(status: i32, data: &[u8], object: Object) -> Self {
        let mut response = Self::labelled(status, data, &[0; size_of::<Object>()]);
        // SAFETY: this is the only holder, and the label has the size of an object.
        unsafe {
            response.0.as_mut().has_object = true;
            response.place_of_object().write_unaligned(object);
        }
        response
    }

    fn place_of_object(&self) -> *mut Object {
        self.0.as_ptr().wrapping_byte_add(HEAD + self.data().len()).cast()
    }

    pub(crate) fn object(&self) -> Option<Object> {
        // SAFETY: `with_object` has written it there, and it never changes.
        self.head().has_object.then(|| unsafe { self.place_of_object().read_unaligned() })
    }

    /// Leaves the object to its leader, who alone has had this response.
    pub(crate) fn disown(self) {
        if let Some(object) = self.object() {
            debug_assert_eq!(self.head().holders.load(Ordering::Relaxed), 1);
            // SAFETY: as in `object`; this is the only holder, so nobody else reads the block.
            unsafe { self.place_of_object().write_unaligned(Object { destroy: None, ..object }) };
        }
    }

    /// A response with two holders.
    pub(crate) fn twice(status: i32, data: &[u8], label: &[u8]) -> (Self, Self) {
        let mut one = Self::labelled(status, data, label);
        let other = one.doubled();
        (one, other)
    }

    /// Writes another response with parts of the same lengths into the block, if nobody else holds it. Returns a second holder.
    #[inline]
    pub(crate) fn rewrite(&mut self, status: i32, data: &[u8], label: &[u8]) -> Option<Self> {
        let fits = self.data().len() == data.len() && self.label().len() == label.len();
        if !fits || self.head().holders.load(Ordering::Acquire) != 1 {
            return None;
        }
        // SAFETY: this is the only holder, borrowed mutably, so nobody else reads the block. Its parts have these lengths.
        unsafe {
            self.0.as_mut().status = status;
            let start = self.0.cast::<u8>();
            start.add(HEAD).copy_from_nonoverlapping(NonNull::from(data).cast(), data.len());
            let label_at = start.add(HEAD + data.len());
            label_at.copy_from_nonoverlapping(NonNull::from(label).cast(), label.len());
        }
        Some(self.doubled())
    }

    /// A second holder where there is one. That needs no atomic addition, since nobody else counts.
    #[inline]
    fn doubled(&mut self) -> Self {
        debug_assert_eq!(self.head().holders.load(Ordering::Relaxed), 1);
        self.head().holders.store(2, Ordering::Relaxed);
        Self(self.0)
    }

    #[inline(always)]
    fn head(&self) -> &BlockHead {
        // SAFETY: a holder keeps the block, and only `rewrite` changes its head, which borrows the holder mutably.
        unsafe { self.0.as_ref() }
    }

    /// The status that the leader gave.
    pub fn status(&self) -> i32 {
        self.head().status
    }

    /// The data.
    #[inline(always)]
    pub fn data(&self) -> &[u8] {
        self.part(HEAD, self.head().data_len)
    }

    #[inline(always)]
    pub(crate) fn label(&self) -> &[u8] {
        self.part(HEAD + self.head().data_len as usize, self.head().label_len.into())
    }

    /// One of the two parts.
    #[inline(always)]
    fn part(&self, at: usize, len: u32) -> &[u8] {
        // SAFETY: `data` and `label` pass the place and the length of a part, which `new` has written.
        unsafe { std::slice::from_raw_parts(self.0.cast::<u8>().add(at).as_ptr(), len as usize) }
    }

    /// For C: a pointer that stands for this holder.
    pub(crate) fn into_handle(self) -> *mut BlockHead {
        ManuallyDrop::new(self).0.as_ptr()
    }

    /// # Safety
    /// `handle` came from `into_handle`, and the caller gives it up.
    pub(crate) unsafe fn from_handle(handle: NonNull<BlockHead>) -> Self {
        Self(handle)
    }

    #[cold]
    fn free(&mut self) {
        let object = self.object();
        let layout = layout(self.data().len() + self.label().len());
        // SAFETY: the last holder goes, so nobody reads the block any more. It was allocated with this layout.
        unsafe { dealloc(self.0.as_ptr().cast(), layout) };
        if let Some(Object { at, destroy: Some(destroy) }) = object {
            sanitizer::acquire();
            // SAFETY: the leader gave the object away, with what destroys it, and nobody can get it any more.
            unsafe { destroy(at) };
            sanitizer::release();
        }
    }
}

/// The layout of a block with so many bytes behind its head.
fn layout(len: usize) -> Layout {
    Layout::from_size_align(HEAD + len, align_of::<BlockHead>()).expect("lengths of 32 bits")
}

fn allocate(layout: Layout) -> NonNull<u8> {
    // SAFETY: no layout is empty, since each has a head.
    NonNull::new(unsafe { alloc(layout) }).unwrap_or_else(|| handle_alloc_error(layout))
}

impl StoredResponse for Response {
    fn weight(&self) -> usize {
        if self.head().has_object { size_of::<Object>() } else { self.data().len() }
    }
}

impl Clone for Response {
    #[inline(always)]
    fn clone(&self) -> Self {
        // Relaxed, as in `std`'s `Arc`: this holder keeps the block meanwhile.
        let holders = self.head().holders.fetch_add(1, Ordering::Relaxed);
        if holders > u32::MAX / 2 {
            // Handles were leaked. A count that began anew would free a block in use.
            std::process::abort();
        }
        Self(self.0)
    }
}

impl Drop for Response {
    #[inline(always)]
    fn drop(&mut self) {
        // Release and acquire, as in `std`'s `Arc`: what others did with the block comes before its end. (The acquire is a load
        // and not a fence, which ThreadSanitizer doesn't know.)
        let holders = &self.head().holders;
        // The only holder needn't count itself out: there is nobody who could take another hold.
        if holders.load(Ordering::Acquire) != 1 {
            if holders.fetch_sub(1, Ordering::Release) != 1 {
                return;
            }
            holders.load(Ordering::Acquire);
        }
        self.free();
    }
}

impl PartialEq for Response {
    fn eq(&self, other: &Self) -> bool {
        self.status() == other.status() && self.data() == other.data()
    }
}

impl Eq for Response {}

impl fmt::Debug for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let len = self.data().len();
        f.debug_struct("Response").field("status", &self.status()).field("len", &len).finish()
    }
}

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    use super::Response;

    #[test]
    fn blocks_of_all_shapes() {
        for label_len in [0, 1, 33] {
            for data_len in [0, 1, 64, 5000] {
                let (label, data) = (vec![b'l'; label_len], vec![b'd'; data_len]);
                let response = Response::labelled(-3, &data, &label);
                let other = response.clone();
                drop(response);
                assert_eq!((other.status(), other.data(), other.label()), (-3, &*data, &*label));
            }
        }
    }

    #[test]
    fn only_a_block_with_one_holder_is_written_over() {
        let (mut response, held) = Response::twice(1, b"one", b"label");
        assert!(response.rewrite(2, b"two", b"lobes").is_none(), "held");
        drop(held);
        assert!(response.rewrite(2, b"four", b"lobes").is_none(), "longer");
        assert!(response.rewrite(2, b"two", b"longer").is_none(), "a longer label");
        assert_eq!((response.status(), response.data()), (1, &b"one"[..]));
        let other = response.rewrite(2, b"two", b"lobes").unwrap();
        drop(response);
        assert_eq!((other.status(), other.data(), other.label()), (2, &b"two"[..], &b"lobes"[..]));
    }
}
