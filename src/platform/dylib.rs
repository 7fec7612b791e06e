//! Code that `dlclose` may take away, since it is in a plugin. What a thread or an object needs later stays loaded from its first
//! use on.
//!
//! It stays for good. Who holds a plugin only as long as its objects calls the loader between a result and those who wait for
//! it, and the loader may be waiting for one of them: a constructor of a plugin that is being loaded.
//! And no flag of a compiler says for sure whose copy of a template the loader takes.

#[cfg(unix)]
#[allow(unsafe_code)] // the standard library has no dynamic loader
mod loader {
    use std::ffi::{c_char, c_int, c_void};
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// Addresses in modules that stay. 0: there is room.
    static KEPT: [AtomicUsize; 512] = [const { AtomicUsize::new(0) }; 512];

    /// From now on, the module that has this address stays loaded. `false`: the loader doesn't do that.
    pub(crate) fn keep(address: *const c_void) -> bool {
        let here = address.addr();
        // If there is no room, the loader is asked each time.
        let known = KEPT.iter().map(|kept| kept.load(Ordering::Relaxed));
        if known.take_while(|kept| *kept != 0).any(|kept| kept == here) {
            return true;
        }
        let Some((start, file)) = module_of(address) else { return true };
        let kept = is_kept(start) || stay(file);
        if kept {
            add(start);
            add(here);
        }
        kept
    }

    /// This library, with the plugin that may contain it: its threads outlive a `dlclose`.
    pub(crate) fn keep_this() {
        keep(KEPT.as_ptr().cast());
    }

    fn is_kept(address: usize) -> bool {
        KEPT.iter().any(|kept| kept.load(Ordering::Relaxed) == address)
    }

    fn add(address: usize) {
        for kept in &KEPT {
            match kept.compare_exchange(0, address, Ordering::Relaxed, Ordering::Relaxed) {
                Err(other) if other != address => {}
                _ => return,
            }
        }
    }

    fn stay(file: *const c_char) -> bool {
        let how = libc::RTLD_LAZY | libc::RTLD_NOLOAD | libc::RTLD_NODELETE;
        // SAFETY: the module is loaded, since its code has called this library, and so its name is valid.
        unsafe { file.is_null() || !libc::dlopen(file, how).is_null() }
    }

    /// Where a module starts, and the name under which it was loaded. The program itself has none, and stays.
    #[cfg(target_os = "linux")]
    fn module_of(address: *const c_void) -> Option<(usize, *const c_char)> {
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
            // SAFETY: the loader passes a module, and the `Search` below, which nobody else uses meanwhile.
            let (module, search) = unsafe { (&*module, &mut *search.cast::<Search>()) };
            // SAFETY: a module has so many of them, as long as it is loaded.
            let parts = unsafe {
                std::slice::from_raw_parts(module.dlpi_phdr, usize::from(module.dlpi_phnum))
            };
            let size = |number| usize::try_from(number).unwrap_or(0);
            let start = |address| size(module.dlpi_addr.wrapping_add(address));
            let mut loaded = parts.iter().filter(|part| part.p_type == libc::PT_LOAD);
            let first = loaded.clone().next().map_or(0, |part| start(part.p_vaddr));
            let has_it = loaded
                .any(|part| search.address.wrapping_sub(start(part.p_vaddr)) < size(part.p_memsz));
            if has_it {
                // The loader begins with the program. In musl it tells a name for it by which `dlopen` finds nothing.
                let name = if search.is_first { std::ptr::null() } else { module.dlpi_name };
                search.found = Some((first, name));
            }
            search.is_first = false;
            c_int::from(has_it)
        }
        let mut search = Search { address: address.addr(), is_first: true, found: None };
        // SAFETY: `visit` gets what it expects, for this call.
        unsafe { libc::dl_iterate_phdr(Some(visit), (&raw mut search).cast()) };
        search.found
    }

    #[cfg(not(target_os = "linux"))]
    fn module_of(address: *const c_void) -> Option<(usize, *const c_char)> {
        // SAFETY: any bytes are a valid `Dl_info`, each pointer in it may be NULL, and it is a local.
        unsafe {
            let mut here: libc::Dl_info = std::mem::zeroed();
            (libc::dladdr(address, &raw mut here) != 0)
                .then(|| (here.dli_fbase.addr(), here.dli_fname))
        }
    }

    #[cfg(all(test, target_os = "linux"))]
    mod tests {
        /// Catches a program whose objects can't be shared, since the loader looks for it by its name.
        #[test]
        fn the_program_has_no_name() {
            let here: fn() = the_program_has_no_name;
            assert!(super::module_of(here as *const _).unwrap().1.is_null());
        }
    }
}

#[cfg(not(unix))]
mod loader {
    pub(crate) fn keep(_: *const std::ffi::c_void) -> bool {
        true
    }

    pub(crate) fn keep_this() {}
}

pub(crate) use loader::*;
