//! Lets the C library's copy of SQLite and another copy in the same process, such as that of Python's `sqlite3`, use one file.
//!
//! SQLite takes a file's locks for its process. Two copies in one process are one owner to the system: neither keeps the
//! other out, and as soon as one closes a descriptor of the file, the locks of both are gone. So this copy gets other system
//! calls:
//!
//! | call | here |
//! |-|-|
//! | `fcntl` | a lock belongs to an open file description: it keeps the other copy out, and outlasts whatever that closes |
//! | `close` | would drop the other copy's locks, so the descriptor is kept until nobody has any lock on the file |
//! | `open` | takes a kept descriptor of the file first |
//! | `mmap` | the child of a fork doesn't get the mapping, which would keep the file open there, and its locks |
//!
//! SQLite locks by one descriptor of a file and unlocks by another. So the first descriptor of each file is its *carrier*: it
//! has the locks of all. A carrier isn't closed before SQLite has closed every descriptor of its file.
//!
//! The child of a fork inherits the descriptors, and would keep the locks of a parent that was killed. So it closes them first of
//! all. No fork falls into a call here, since the fork takes the lock.
//!
//! Lock order: SQLite's own locks → this one, a leaf.

#![allow(unsafe_code)] // SQLite takes its system calls as C functions

use std::cell::RefCell;
use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::fs::{self, File};
use std::mem::{self, ManuallyDrop, MaybeUninit};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::ptr;
use std::sync::atomic::Ordering;

use libc::{F_OFD_GETLK, F_OFD_SETLK, F_OFD_SETLKW, F_RDLCK, F_UNLCK, F_WRLCK};
use rusqlite::ffi::sqlite3_vfs_find;

use crate::platform::sync::{AtomicBool, Mutex, MutexGuard, thread_local};

static OPEN: Mutex<Open> = Mutex::new(Open { installed: false, files: Vec::new() });

thread_local! {
    /// The lock, from just before a fork until just after it.
    static FORKING: RefCell<Option<MutexGuard<'static, Open>>> = const { RefCell::new(None) };
}

struct Open {
    installed: bool,
    /// Regular files that this copy of SQLite has opened.
    files: Vec<OpenFile>,
}

struct OpenFile {
    device: u64,
    inode: u64,
    /// At least one, and the first is the carrier.
    descriptors: Vec<Descriptor>,
}

struct Descriptor {
    number: c_int,
    /// `O_RDONLY` or `O_RDWR`.
    access: c_int,
    /// SQLite has closed it.
    kept: bool,
}

/// To be called before this copy of SQLite opens a file for the first time, and as often as one likes. Nothing happens where the
/// copy isn't this library's alone, or the system has no such locks.
pub(super) fn install() {
    static WATCHING_FORKS: AtomicBool = AtomicBool::new(false);

    if !WATCHING_FORKS.swap(true, Ordering::Relaxed) {
        // SAFETY: the handlers live as long as the library. The child's only closes descriptors, which is safe in the child of a
        // threaded process.
        unsafe { libc::pthread_atfork(Some(before_fork), Some(in_parent), Some(in_child)) };
    }
    let mut open = OPEN.lock();
    if !mem::replace(&mut open.installed, true) && is_own_copy() && has_description_locks() {
        replace_calls();
    }
}

/// Whether SQLite is a part of this shared library. A copy that belongs to the program, or to a library of the system's, has other
/// users, whose open files these calls wouldn't know.
fn is_own_copy() -> bool {
    let library = module(install as *const c_void);
    // SAFETY: asks for a number.
    let program = module(unsafe { libc::getauxval(libc::AT_ENTRY) } as *const c_void);
    library.is_some() && library != program && library == module(sqlite3_vfs_find as *const c_void)
}

/// Where the program or library begins that has this address.
fn module(address: *const c_void) -> Option<usize> {
    let mut found = MaybeUninit::<libc::Dl_info>::uninit();
    // SAFETY: the address is only looked for, and if it is found, `found` is filled in.
    let base = unsafe {
        (libc::dladdr(address, found.as_mut_ptr()) != 0).then(|| found.assume_init().dli_fbase)
    };
    base.map(<*mut c_void>::addr)
}

fn has_description_locks() -> bool {
    // No lock of anybody's is on it that closing it again could drop.
    File::open("/").is_ok_and(|file| {
        let mut lock = whole_file(F_RDLCK);
        // SAFETY: an open descriptor, and a lock to fill in.
        unsafe { libc::fcntl(file.as_raw_fd(), F_OFD_GETLK, &raw mut lock) == 0 }
    })
}

fn replace_calls() {
    type Any = unsafe extern "C" fn();
    type Open = unsafe extern "C" fn(*const c_char, c_int, c_int) -> c_int;
    type Close = unsafe extern "C" fn(c_int) -> c_int;
    type Fcntl = unsafe extern "C" fn(c_int, c_int, *mut libc::flock) -> c_int;
    type Mmap =
        unsafe extern "C" fn(*mut c_void, usize, c_int, c_int, c_int, libc::off_t) -> *mut c_void;
    // SAFETY: SQLite calls each by the type that it has here; see `fcntl` for the one that is variadic. Nobody uses this copy yet,
    // so nobody reads the pointers that are written.
    unsafe {
        let vfs = sqlite3_vfs_find(ptr::null());
        let Some(set) = vfs.as_ref().and_then(|vfs| vfs.xSetSystemCall) else { return };
        set(vfs, c"open".as_ptr(), Some(mem::transmute::<Open, Any>(open)));
        set(vfs, c"close".as_ptr(), Some(mem::transmute::<Close, Any>(close)));
        set(vfs, c"fcntl".as_ptr(), Some(mem::transmute::<Fcntl, Any>(fcntl)));
        set(vfs, c"mmap".as_ptr(), Some(mem::transmute::<Mmap, Any>(mmap)));
    }
}

unsafe extern "C" fn open(path: *const c_char, flags: c_int, mode: c_int) -> c_int {
    let mut open = OPEN.lock();
    let access = flags & libc::O_ACCMODE;
    // SAFETY: SQLite gives a path that ends with a zero.
    let name = OsStr::from_bytes(unsafe { CStr::from_ptr(path) }.to_bytes());
    if flags & libc::O_EXCL == 0
        && let Ok(found) = fs::symlink_metadata(name)
        && let Some(file) = open.file(found.dev(), found.ino())
        // SQLite closes the numbers of the standard streams again, and asks for another.
        && let Some(kept) = file.descriptors.iter_mut().find(|it| it.kept && it.access == access && it.number > 2)
    {
        kept.kept = false;
        return kept.number;
    }
    // SAFETY: the same call.
    let number = unsafe { libc::open(path, flags, mode) };
    if let Some((device, inode)) = regular_file(number) {
        let descriptor = Descriptor { number, access, kept: false };
        match open.file(device, inode) {
            Some(file) => file.descriptors.push(descriptor),
            None => open.files.push(OpenFile { device, inode, descriptors: vec![descriptor] }),
        }
    }
    number
}

unsafe extern "C" fn close(number: c_int) -> c_int {
    let mut open = OPEN.lock();
    let mut descriptors = open.files.iter_mut().flat_map(|file| &mut file.descriptors);
    let Some(closed) = descriptors.find(|it| it.number == number) else {
        // SAFETY: the same call. It is no regular file, so it has no locks of the other copy's.
        return unsafe { libc::close(number) };
    };
    closed.kept = true;
    // Those of earlier calls, too: the other copy may have closed them by now.
    open.files.retain(|file| !file.close_if_unlocked());
    0
}

/// SQLite calls it as a variadic function, as `fcntl` is. On 64-bit Linux a third argument is passed in the same place either way.
unsafe extern "C" fn fcntl(number: c_int, command: c_int, argument: *mut libc::flock) -> c_int {
    let command = match command {
        libc::F_GETLK => F_OFD_GETLK,
        libc::F_SETLK => F_OFD_SETLK,
        libc::F_SETLKW => F_OFD_SETLKW,
        // SAFETY: the same call.
        other => return unsafe { libc::fcntl(number, other, argument) },
    };
    let carrier = OPEN.lock().carrier(number);
    // SAFETY: these commands come with a lock. The carrier stays open, since SQLite has `number` open.
    unsafe {
        (*argument).l_pid = 0; // these locks want it, and SQLite leaves it as it was
        libc::fcntl(carrier, command, argument)
    }
}

unsafe extern "C" fn mmap(
    address: *mut c_void,
    length: usize,
    protection: c_int,
    flags: c_int,
    number: c_int,
    offset: libc::off_t,
) -> *mut c_void {
    // SAFETY: the same call, and then what it has mapped. No child uses a table of its parent's.
    unsafe {
        let mapped = libc::mmap(address, length, protection, flags, number, offset);
        if mapped != libc::MAP_FAILED {
            libc::madvise(mapped, length, libc::MADV_DONTFORK);
        }
        mapped
    }
}

/// Device and inode; `None`: something else, or not open.
fn regular_file(number: c_int) -> Option<(u64, u64)> {
    let mut found = MaybeUninit::<libc::stat>::uninit();
    // SAFETY: if the call succeeds, `found` is filled in.
    let found =
        unsafe { (libc::fstat(number, found.as_mut_ptr()) == 0).then(|| found.assume_init()) }?;
    (found.st_mode & libc::S_IFMT == libc::S_IFREG).then_some((found.st_dev, found.st_ino))
}

impl Open {
    fn file(&mut self, device: u64, inode: u64) -> Option<&mut OpenFile> {
        self.files.iter_mut().find(|file| (file.device, file.inode) == (device, inode))
    }

    /// The descriptor that has the locks of this one's file.
    fn carrier(&self, number: c_int) -> c_int {
        let has = |file: &&OpenFile| file.descriptors.iter().any(|it| it.number == number);
        self.files.iter().find(has).map_or(number, |file| file.descriptors[0].number)
    }
}

impl OpenFile {
    /// If SQLite has closed all of its descriptors, this releases their locks, and closes them unless somebody else has a lock on
    /// the file.
    fn close_if_unlocked(&self) -> bool {
        if self.descriptors.iter().any(|it| !it.kept) {
            return false;
        }
        // With the whole file locked, nobody can lock any of it before the carrier is closed, as the last one.
        let unlocked = self.lock(F_WRLCK);
        if unlocked {
            // SAFETY: SQLite uses them no more, and they are forgotten here.
            self.descriptors.iter().rev().for_each(|it| unsafe {
                libc::close(it.number);
            });
        } else {
            self.lock(F_UNLCK);
        }
        unlocked
    }

    fn lock(&self, kind: c_int) -> bool {
        let lock = whole_file(kind);
        // SAFETY: an open descriptor, and a lock.
        unsafe { libc::fcntl(self.descriptors[0].number, F_OFD_SETLK, &raw const lock) == 0 }
    }
}

#[allow(clippy::cast_possible_truncation)] // 0, 1 or 2
fn whole_file(kind: c_int) -> libc::flock {
    // SAFETY: it consists of numbers. Zeros are a range from the start to the end, whatever that will be.
    let mut lock: libc::flock = unsafe { mem::zeroed() };
    lock.l_type = kind as libc::c_short;
    lock
}

extern "C" fn before_fork() {
    let _ = FORKING.try_with(|forking| forking.replace(Some(OPEN.lock())));
}

extern "C" fn in_parent() {
    let _ = FORKING.try_with(RefCell::take);
}

extern "C" fn in_child() {
    let _ = FORKING.try_with(|forking| {
        if let Some(mut open) = forking.take() {
            // Not freed: nothing may be allocated or freed here.
            let inherited = ManuallyDrop::new(mem::take(&mut open.files));
            for descriptor in inherited.iter().flat_map(|file| &file.descriptors) {
                // SAFETY: no table of the parent's is used or closed here, so nothing asks for its descriptors.
                unsafe { libc::close(descriptor.number) };
            }
        }
    });
}
