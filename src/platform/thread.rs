//! Which thread is this: a small number from 1 on, for what each thread has of its own in a table.
//!
//! No two threads that live have the same number, and the numbers of threads that ended are given
//! out again, the lowest first: they index arrays that are as long as there were ever threads at
//! once. A thread that ends hands its number on through a lock, so whoever gets it sees what its
//! predecessor did.
//!
//! The child of a fork counts anew: its one thread keeps no number of the parent.
//!
//! A lead may outlive its thread, so it names that by a [`serial`] number, which is never given again.

pub(crate) mod join;
pub(crate) mod ordinary;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::num::NonZero;
use std::sync::atomic::{AtomicI32, Ordering};

use crate::platform::fork;

struct Numbers {
    free: BTreeSet<u32>,
    last: u32,
    /// By its number, less one: the serial number of a thread, and what the system calls it. Zeros once it has ended.
    names: Vec<(u32, u32)>,
}

impl Numbers {
    const NONE_YET: Self = Self { free: BTreeSet::new(), last: 0, names: Vec::new() };

    fn give(&mut self, name: (u32, u32)) -> u32 {
        let number = self.free.pop_first().unwrap_or_else(|| {
            self.names.push((0, 0));
            self.last += 1;
            self.last
        });
        self.names[number as usize - 1] = name;
        number
    }

    fn take_back(&mut self, number: u32) {
        self.names[number as usize - 1] = (0, 0);
        self.free.insert(number);
    }
}

#[cfg(not(onceflight_shuttle))]
fn numbers<T>(with: impl FnOnce(&mut Numbers) -> T) -> T {
    use crate::platform::sync::{StaticMutex, static_mutex};
    static NUMBERS: StaticMutex<Numbers> = static_mutex!(Numbers::NONE_YET);
    with(&mut NUMBERS.lock())
}

/// One book for each model: all its threads run on the OS thread that checks it.
#[cfg(onceflight_shuttle)]
fn numbers<T>(with: impl FnOnce(&mut Numbers) -> T) -> T {
    std::thread_local! {
        static NUMBERS: std::cell::RefCell<Numbers> =
            const { std::cell::RefCell::new(Numbers::NONE_YET) };
    }
    NUMBERS.with_borrow_mut(with)
}

/// No number: it has none yet.
const NONE: u64 = u64::MAX;
/// It had one: its destructors run, and no number may be taken that nobody would give back.
const ENDED: u64 = u64::MAX - 1;

/// In one variable, since a shared library has to look for each.
struct Own {
    /// Generation of forks and number.
    number: Cell<u64>,
    serial: Cell<u32>,
    mark: Cell<u32>,
}

crate::platform::sync::thread_local! {
    /// Without a destructor, so that it can always be read.
    static OWN: Own = const { Own { number: Cell::new(NONE), serial: Cell::new(0), mark: Cell::new(0) } };
}

crate::platform::sync::thread_local! {
    static RETURN: Return = const { Return(Cell::new(NONE)) };
}

/// Gives the number back as the thread ends.
struct Return(Cell<u64>);

impl Drop for Return {
    fn drop(&mut self) {
        let _ = OWN.try_with(|own| own.number.set(ENDED));
        let (generation, number) = split(self.0.get());
        if generation == fork::generation() {
            numbers(|numbers| numbers.take_back(number));
        }
    }
}

/// This thread's number; `None` while it ends.
pub(crate) fn number() -> Option<NonZero<u32>> {
    let own = OWN.try_with(|own| own.number.get()).unwrap_or(ENDED);
    let (generation, number) = split(own);
    if generation == fork::generation() { NonZero::new(number) } else { take(own) }
}

/// How far this thread's number is above that of the first thread in a generation of forks. It is large for a thread that has no
/// number yet, or one of another generation.
#[inline(always)]
pub(crate) fn above(first: u64) -> usize {
    let own = OWN.try_with(|own| own.number.get()).unwrap_or(ENDED);
    usize::try_from(own.wrapping_sub(first)).unwrap_or(usize::MAX)
}

/// The first thread in a generation of forks.
pub(crate) fn first(generation: u64) -> u64 {
    generation << 32 | 1
}

#[allow(clippy::cast_possible_truncation)] // the low half
fn split(own: u64) -> (u64, u32) {
    (own >> 32, own as u32)
}

#[cold]
fn take(own: u64) -> Option<NonZero<u32>> {
    // Asking for the destructor first: where that is refused, the thread is ending.
    if own == ENDED || RETURN.try_with(|_| ()).is_err() {
        return None;
    }
    let name = (serial(), system::id());
    let number = numbers(|numbers| numbers.give(name));
    let own = fork::generation() << 32 | u64::from(number);
    RETURN.with(|last| last.0.set(own));
    OWN.with(|mine| mine.number.set(own));
    NonZero::new(number)
}

/// This thread's serial number, which has 31 bits. 0: they are used up.
pub(crate) fn serial() -> u32 {
    static SERIALS: AtomicI32 = AtomicI32::new(1);
    OWN.with(|own| {
        if own.serial.get() == 0 {
            own.serial.set(draw(&SERIALS));
            own.mark.set(own.serial.get() | UNPROMISED);
        }
        own.serial.get()
    })
}

fn draw(serials: &AtomicI32) -> u32 {
    let next = |number: i32| number.checked_add(1);
    serials.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).unwrap_or(0).cast_unsigned()
}

/// In a mark: this thread began the lead, and any thread may settle it.
const UNPROMISED: u32 = 1 << 31;

/// What a lead keeps of its thread. `promised`: the serial number of the thread that will settle it; or a mark; or 0, and then
/// this thread begins it, and has taken its number.
#[inline(always)]
pub(crate) fn mark(promised: u32) -> u32 {
    if promised == 0 { OWN.try_with(|own| own.mark.get()).unwrap_or(0) } else { promised }
}

/// The mark of a lead that another thread begins for this one.
pub(crate) fn mark_for_others() -> u32 {
    number(); // by which `describe` finds it
    serial() | UNPROMISED
}

/// Whether the thread of that mark has promised to settle the lead.
#[inline(always)]
pub(crate) fn has_promised(mark: u32) -> bool {
    mark.cast_signed() > 0
}

/// The serial number in a mark.
pub(crate) fn serial_of(mark: u32) -> u32 {
    mark & !UNPROMISED
}

/// The thread of that mark, in the words of a debugger.
pub(crate) fn describe(mark: u32) -> String {
    let serial = serial_of(mark);
    match numbers(|numbers| numbers.names.iter().copied().find(|name| name.0 == serial)) {
        Some((_, id)) => system::describe(id),
        None => "a thread that has ended".into(),
    }
}

#[cfg(target_os = "linux")]
mod system {
    #[allow(unsafe_code)] // the standard library has only ids of its own
    pub(super) fn id() -> u32 {
        // SAFETY: the call has no arguments, and can't fail.
        u32::try_from(unsafe { libc::syscall(libc::SYS_gettid) }).unwrap_or(0)
    }

    pub(super) fn describe(id: u32) -> String {
        match std::fs::read_to_string(format!("/proc/self/task/{id}/comm")) {
            Ok(name) => format!("the thread {:?}, id {id}", name.trim_end()),
            Err(_) => format!("the thread with the id {id}"),
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    pub(super) fn id() -> u32 {
        super::serial()
    }

    pub(super) fn describe(id: u32) -> String {
        format!("thread number {id} of those that have called onceflight")
    }
}

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    use super::{AtomicI32, draw, number};
    use std::sync::Barrier;
    use std::thread::scope;

    #[test]
    fn living_threads_have_numbers_of_their_own() {
        const THREADS: usize = 20;
        let together = Barrier::new(THREADS);
        let mut numbers: Vec<_> = scope(|scope| {
            let threads: Vec<_> = (0..THREADS)
                .map(|_| {
                    scope.spawn(|| {
                        let mine = number().unwrap();
                        together.wait();
                        assert_eq!(number(), Some(mine));
                        mine
                    })
                })
                .collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        numbers.sort_unstable();
        numbers.dedup();
        assert_eq!(numbers.len(), THREADS);
    }

    /// Catches two threads with one serial number, each of which would seem to wait for itself.
    #[test]
    fn no_two_threads_have_one_number_when_they_are_used_up() {
        let serials = AtomicI32::new(i32::MAX - 1);
        assert_eq!([(); 3].map(|()| draw(&serials)), [(1 << 31) - 2, 0, 0]);
    }

    #[test]
    fn a_thread_that_ends_has_none() {
        struct AtTheEnd(std::sync::mpsc::Sender<Option<std::num::NonZero<u32>>>);
        impl Drop for AtTheEnd {
            fn drop(&mut self) {
                let _ = self.0.send(number());
            }
        }
        std::thread_local! {
            static LATE: std::cell::OnceCell<AtTheEnd> = const { std::cell::OnceCell::new() };
        }
        let (sender, receiver) = std::sync::mpsc::channel();
        std::thread::spawn(|| {
            // The last one used is destroyed first: the number's, and then this one.
            LATE.with(|late| late.set(AtTheEnd(sender)).is_ok());
            number().unwrap();
        })
        .join()
        .unwrap();
        assert_eq!(receiver.recv().unwrap(), None);
    }
}
