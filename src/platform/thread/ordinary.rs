//! The library's threads have the usual priority, and may run on any core.
//!
//! A thread inherits both from the one that starts it. Behind a busy real-time thread, on its core, a heartbeat would never run. It couldn't
//! change that by itself either. So the starter changes it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, park};

use crate::platform::signals;

/// Starts a thread that takes no signals, and leaves it to itself.
pub(crate) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    // The thread must not end before it is changed: the system would then change the starter.
    let changed = Arc::new(AtomicBool::new(false));
    let is_changed = Arc::clone(&changed);
    let thread = signals::blocked(|| {
        Builder::new().name(name.into()).spawn(move || {
            while !is_changed.load(Ordering::Acquire) {
                park();
            }
            system::reset_niceness();
            work();
        })
    })?;
    system::reset_scheduling(&thread);
    changed.store(true, Ordering::Release);
    thread.thread().unpark();
    Ok(())
}

/// Each setting is changed only if it is unusual, since a sandbox may forbid these calls. What the system refuses stays.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)] // the standard library has no priorities and no affinity
mod system {
    use std::mem;
    use std::os::unix::thread::JoinHandleExt;
    use std::thread::JoinHandle;

    /// Of a thread that the calling one has just started, and that lives.
    pub(super) fn reset_scheduling(thread: &JoinHandle<()>) {
        #[allow(clippy::unnecessary_cast)] // with musl it is a pointer
        let thread = thread.as_pthread_t() as libc::pthread_t;
        let size = size_of::<libc::cpu_set_t>();
        // SAFETY: the handle keeps `thread` valid. Both structs are plain numbers, and each call gets the size of the set.
        unsafe {
            if libc::syscall(libc::SYS_sched_getscheduler, 0)
                != libc::c_long::from(libc::SCHED_OTHER)
            {
                libc::pthread_setschedparam(thread, libc::SCHED_OTHER, &mem::zeroed());
            }
            let mut cores: libc::cpu_set_t = mem::zeroed();
            if libc::sched_getaffinity(0, size, &raw mut cores) == 0
                && libc::c_long::from(libc::CPU_COUNT(&cores))
                    < libc::sysconf(libc::_SC_NPROCESSORS_CONF)
            {
                // The system leaves out those that don't exist, or that a container doesn't have.
                (0..8 * size).for_each(|core| libc::CPU_SET(core, &mut cores));
                libc::pthread_setaffinity_np(thread, size, &raw const cores);
            }
        }
    }

    /// Of the calling thread: on Linux, each has its own.
    pub(super) fn reset_niceness() {
        // SAFETY: the calls take only numbers.
        unsafe {
            if libc::getpriority(libc::PRIO_PROCESS, 0) != 0 {
                libc::setpriority(libc::PRIO_PROCESS, 0, 0);
            }
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    pub(super) fn reset_scheduling(_: &std::thread::JoinHandle<()>) {}

    pub(super) fn reset_niceness() {}
}

#[cfg(all(test, target_os = "linux", not(onceflight_shuttle)))]
mod tests {
    use std::process::Command;
    use std::sync::mpsc;
    use std::{fs, thread};

    use super::*;

    /// The calling thread's policy and cores.
    fn scheduling() -> (String, String) {
        let read = |file| fs::read_to_string(format!("/proc/thread-self/{file}")).unwrap();
        let (stat, status) = (read("stat"), read("status"));
        let policy = stat.rsplit_once(") ").unwrap().1.split(' ').nth(38).unwrap();
        let cores = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:\t"));
        (policy.into(), cores.unwrap().into())
    }

    fn of_a_new_thread() -> (String, String) {
        let (tell, hear) = mpsc::channel();
        spawn("onceflight-test", move || tell.send(scheduling()).unwrap()).unwrap();
        hear.recv().unwrap()
    }

    #[test]
    fn a_thread_inherits_neither_policy_nor_cores() {
        let usual = of_a_new_thread();
        let starter = thread::spawn(|| {
            let id = crate::platform::thread::system::id().to_string();
            let core: String = scheduling().1.chars().take_while(char::is_ascii_digit).collect();
            // Every user may choose this policy.
            for words in [["chrt", "--batch", "-p", "0"], ["taskset", "-c", "-p", &core]] {
                let set = Command::new(words[0]).args(&words[1..]).arg(&id).output().unwrap();
                assert!(set.status.success(), "{set:?}");
            }
            let started = of_a_new_thread();
            assert_eq!(scheduling(), ("3".into(), core), "the starter keeps its own");
            started
        });
        assert_eq!(starter.join().unwrap(), usual);
    }
}
