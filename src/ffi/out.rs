//! Out-parameters.

use super::code::CallFailure;

/// An out-parameter that has been zeroed. It stays zero if the call fails.
pub(super) struct Out<T>(*mut T);

impl<T> Out<T> {
    /// # Safety
    /// `target` is NULL or writable until the call returns.
    pub unsafe fn reset(
        target: *mut T,
        initial: T,
        argument: &'static str,
    ) -> Result<Self, CallFailure> {
        if target.is_null() {
            return Err(CallFailure::null(argument));
        }
        // SAFETY: the pointer is not NULL, and the caller guarantees that it is valid.
        unsafe { target.write(initial) };
        Ok(Self(target))
    }

    pub fn put(self, value: T) {
        // SAFETY: `reset` has checked the pointer, which stays writable until the call returns.
        unsafe { self.0.write(value) };
    }
}
