//! Out-parameters.

use std::ptr::NonNull;

use super::code::CallFailure;

/// An out-parameter that has been zeroed. It stays zero if the call fails, and must not overlap an
/// input.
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

/// An out-parameter that may overlap an input, such as a digest that is computed in place.
///
/// It is written only when it is dropped, so the call reads its inputs unchanged. Without a call of
/// [`put`](Self::put), it receives zero.
pub(super) struct DeferredOut<T: Copy> {
    target: NonNull<T>,
    value: T,
}

impl<T: Copy + Default> DeferredOut<T> {
    /// # Safety
    /// `target` is NULL or writable until the call returns. No input is read after the result has
    /// been dropped.
    pub unsafe fn new(target: *mut T, argument: &'static str) -> Result<Self, CallFailure> {
        let target = NonNull::new(target).ok_or_else(|| CallFailure::null(argument))?;
        Ok(Self { target, value: T::default() })
    }

    pub fn put(mut self, value: T) {
        self.value = value;
    }
}

impl<T: Copy> Drop for DeferredOut<T> {
    fn drop(&mut self) {
        // SAFETY: the caller of `new` guarantees that the pointer is still writable.
        unsafe { self.target.write(self.value) };
    }
}
