//! Out-parameters.

use super::code::CallFailure;

/// An out-parameter that has been zeroed. It stays zero if the call fails.
pub(super) struct Out<T>(*mut T);

impl<T> Out<T> {
    /// # Safety
    /// `place` is NULL or the caller's to write, until the call returns.
    pub unsafe fn reset(
        place: *mut T,
        nothing: T,
        what: &'static str,
    ) -> Result<Self, CallFailure> {
        if place.is_null() {
            return Err(CallFailure::null(what));
        }
        // SAFETY: not NULL, and the caller's promise.
        unsafe { place.write(nothing) };
        Ok(Self(place))
    }

    pub fn put(self, value: T) {
        // SAFETY: `reset` found it writable.
        unsafe { self.0.write(value) };
    }
}
