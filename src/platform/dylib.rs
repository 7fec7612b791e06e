//! Pins shared libraries, because a thread or an object may need their code after `dlclose`.
//!
//! A pinned module is never unloaded. Unpinning a module when its last object is destroyed could
//! deadlock. The unpinning thread would call the dynamic loader while followers still wait for a
//! result, but one of those followers may be running the constructor of another plugin, and the
//! loader waits for that constructor to return.
//!
//! Compiler flags cannot replace pinning, because several modules may contain a copy of the same
//! C++ template, and no flag reliably controls which copy the loader uses.

use std::ffi::c_void;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Addresses in modules that are already pinned. Zero marks a free slot.
static PINNED: [AtomicUsize; 512] = [const { AtomicUsize::new(0) }; 512];

/// Pins the module that contains `address`. Returns `false` if the dynamic loader refuses to
/// pin the module.
pub(crate) fn keep(address: *const c_void) -> bool {
    let here = address.addr();
    // When `PINNED` is full, every call with an address that it lacks queries the loader.
    let known = PINNED.iter().map(|pinned| pinned.load(Ordering::Relaxed));
    if known.take_while(|pinned| *pinned != 0).any(|pinned| pinned == here) {
        return true;
    }
    let Some((start, module)) = loader::module_of(address) else { return true };
    let pinned = is_pinned(start) || loader::pin(module);
    if pinned {
        add(start);
        add(here);
    }
    pinned
}

/// Pins the module that contains this library, because the library's threads outlive a `dlclose`.
pub(crate) fn pin_self() {
    keep(PINNED.as_ptr().cast());
}

fn is_pinned(address: usize) -> bool {
    PINNED.iter().any(|pinned| pinned.load(Ordering::Relaxed) == address)
}

fn add(address: usize) {
    for pinned in &PINNED {
        match pinned.compare_exchange(0, address, Ordering::Relaxed, Ordering::Relaxed) {
            Err(other) if other != address => {}
            _ => return,
        }
    }
}

#[cfg(unix)]
#[allow(unsafe_code)] // The standard library has no dynamic loader.
mod loader {
    use std::ffi::{c_char, c_void};

    pub(super) fn pin(file: *const c_char) -> bool {
        // The default on macOS is `RTLD_GLOBAL`, which would expose the module's symbols to others.
        let flags = libc::RTLD_LAZY | libc::RTLD_LOCAL | libc::RTLD_NOLOAD | libc::RTLD_NODELETE;
        // SAFETY: The module has called this library, so it is loaded and its name is valid.
        unsafe { file.is_null() || !libc::dlopen(file, flags).is_null() }
    }

    /// Returns the start address and name of the module that contains `address`. The name is null
    /// for the main program, which is never unloaded.
    #[cfg(target_os = "linux")]
    pub(super) fn module_of(address: *const c_void) -> Option<(usize, *const c_char)> {
        use std::ffi::c_int;

        struct Search {
            address: usize,
            is_first: bool,
            found: Option<(usize, *const c_char)>,
        }
        unsafe extern "C" fn visit(
            module: *mut libc::dl_phdr_info,
            _: usize,
            search: *mut c_void,
        ) -> c_int {
            // SAFETY: The loader passes a valid module and the `Search` below, which is not
            // otherwise borrowed.
            let (module, search) = unsafe { (&*module, &mut *search.cast::<Search>()) };
            // SAFETY: A loaded module has `dlpi_phnum` program headers.
            let segments = unsafe {
                std::slice::from_raw_parts(module.dlpi_phdr, usize::from(module.dlpi_phnum))
            };
            let size = |number| usize::try_from(number).unwrap_or(0);
            let start = |address| size(module.dlpi_addr.wrapping_add(address));
            let mut loaded = segments.iter().filter(|segment| segment.p_type == libc::PT_LOAD);
            let first = loaded.clone().next().map_or(0, |segment| start(segment.p_vaddr));
            let contains = loaded.any(|segment| {
                search.address.wrapping_sub(start(segment.p_vaddr)) < size(segment.p_memsz)
            });
            if contains {
                // The first module is the main program, for which musl reports a name that `dlopen`
                // cannot find.
                let name = if search.is_first { std::ptr::null() } else { module.dlpi_name };
                search.found = Some((first, name));
            }
            search.is_first = false;
            c_int::from(contains)
        }
        let mut search = Search { address: address.addr(), is_first: true, found: None };
        // SAFETY: `visit` expects a `Search`, which outlives the call.
        unsafe { libc::dl_iterate_phdr(Some(visit), (&raw mut search).cast()) };
        search.found
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn module_of(address: *const c_void) -> Option<(usize, *const c_char)> {
        // SAFETY: All-zero bytes are a valid `Dl_info`, and `dladdr` writes only to that local.
        unsafe {
            let mut here: libc::Dl_info = std::mem::zeroed();
            (libc::dladdr(address, &raw mut here) != 0)
                .then(|| (here.dli_fbase.addr(), here.dli_fname))
        }
    }

    #[cfg(all(test, target_os = "linux"))]
    mod tests {
        /// Pinning the main program by name would fail on musl, so its objects could not be shared.
        #[test]
        fn the_program_has_no_name() {
            let here: fn() = the_program_has_no_name;
            assert!(super::module_of(here as *const _).unwrap().1.is_null());
        }
    }
}

#[cfg(windows)]
#[allow(unsafe_code)] // The standard library has no dynamic loader.
mod loader {
    use std::ffi::c_void;

    // These are the flags `GET_MODULE_HANDLE_EX_FLAG_*`.
    const PIN: u32 = 0x1;
    const UNCHANGED_REFCOUNT: u32 = 0x2;
    const FROM_ADDRESS: u32 = 0x4;

    #[link(name = "kernel32")]
    unsafe extern "system" {
        fn GetModuleHandleExW(flags: u32, address: *const c_void, found: *mut *const c_void)
        -> i32;
    }

    pub(super) fn pin(module: *const c_void) -> bool {
        handle_of(module, PIN).is_some()
    }

    /// Returns the start address and handle of the module that contains `address`.
    pub(super) fn module_of(address: *const c_void) -> Option<(usize, *const c_void)> {
        handle_of(address, UNCHANGED_REFCOUNT).map(|module| (module.addr(), module))
    }

    /// Returns a module's handle, which is also its start address.
    fn handle_of(address: *const c_void, flag: u32) -> Option<*const c_void> {
        let mut module = std::ptr::null();
        // SAFETY: The loader does not dereference the address, and `module` is valid for writes.
        let found = unsafe { GetModuleHandleExW(FROM_ADDRESS | flag, address, &raw mut module) };
        (found != 0).then_some(module)
    }
}
