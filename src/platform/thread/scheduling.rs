//! Starts the library's threads with a scheduling policy that lets them run.
//!
//! A thread normally inherits the policy, CPU affinity and niceness of its creator, so `taskset`
//! and `nice` apply to the whole process. The exception is a thread whose creator has a real-time
//! policy. With the same priority and CPU as a busy real-time creator, the new thread would never
//! run, and leases would expire. It could not even change its own settings, so its creator resets
//! them.

use std::io;
use std::thread::Builder;

use super::{detach, join};
use crate::platform::signals;

/// Starts a background thread with all signals blocked.
pub(crate) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let builder = Builder::new().name(name.into());
    let is_real_time = system::is_real_time();
    let work = move || {
        if is_real_time {
            system::reset_niceness();
        }
        work();
        join::join_finished();
    };
    // The thread waits for this call. If it had already exited, its ID would be 0, and the reset
    // would apply to the creator instead.
    let register = |thread| {
        if is_real_time {
            system::reset_policy_and_affinity(&thread);
        }
        join::register(thread);
    };
    signals::with_all_blocked(|| detach::spawn(builder, work, register))
}

/// Errors are ignored: if a sandbox rejects a call, the thread keeps the inherited setting.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)] // The standard library has no API for priorities or affinity.
mod system {
    use std::mem;
    use std::os::unix::thread::JoinHandleExt;
    use std::thread::JoinHandle;

    /// Returns whether the calling thread has a real-time scheduling policy.
    pub(super) fn is_real_time() -> bool {
        const SCHED_DEADLINE: libc::c_int = 6;
        // SAFETY: The call takes only integers. It is made directly because musl's wrapper
        // always fails.
        let policy = unsafe { libc::syscall(libc::SYS_sched_getscheduler, 0) };
        libc::c_int::try_from(policy).is_ok_and(|policy| {
            let policy = policy & !libc::SCHED_RESET_ON_FORK;
            matches!(policy, libc::SCHED_FIFO | libc::SCHED_RR | SCHED_DEADLINE)
        })
    }

    /// Gives a running thread the default policy and allows it to use every CPU.
    pub(super) fn reset_policy_and_affinity(thread: &JoinHandle<()>) {
        #[allow(clippy::unnecessary_cast)] // In musl, `pthread_t` is a pointer.
        let thread = thread.as_pthread_t() as libc::pthread_t;
        let size = size_of::<libc::cpu_set_t>();
        // SAFETY: The handle keeps `thread` valid. All-zero bytes are a valid value of both
        // structs, and each call receives the size of the set.
        unsafe {
            libc::pthread_setschedparam(thread, libc::SCHED_OTHER, &mem::zeroed());
            let mut cpus: libc::cpu_set_t = mem::zeroed();
            if libc::sched_getaffinity(0, size, &raw mut cpus) == 0
                && libc::c_long::from(libc::CPU_COUNT(&cpus))
                    < libc::sysconf(libc::_SC_NPROCESSORS_CONF)
            {
                // The kernel ignores CPUs that do not exist or lie outside the process's cpuset.
                (0..8 * size).for_each(|cpu| libc::CPU_SET(cpu, &mut cpus));
                libc::pthread_setaffinity_np(thread, size, &raw const cpus);
            }
        }
    }

    /// Resets the niceness of the calling thread. Linux keeps one value per thread.
    pub(super) fn reset_niceness() {
        // SAFETY: The calls take only integers.
        unsafe {
            if libc::getpriority(libc::PRIO_PROCESS, 0) != 0 {
                libc::setpriority(libc::PRIO_PROCESS, 0, 0);
            }
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    pub(super) fn is_real_time() -> bool {
        false
    }

    pub(super) fn reset_policy_and_affinity(_: &std::thread::JoinHandle<()>) {}

    pub(super) fn reset_niceness() {}
}

#[cfg(all(test, target_os = "linux", not(onceflight_shuttle)))]
mod tests {
    use std::io::Write;
    use std::process::Command;
    use std::sync::mpsc;
    use std::{fs, thread};

    use super::*;

    #[derive(Debug, PartialEq)]
    struct Scheduling {
        policy: i32,
        niceness: i32,
        cpus: String,
    }

    fn current() -> Scheduling {
        let read = |file| fs::read_to_string(format!("/proc/thread-self/{file}")).unwrap();
        let stat = read("stat");
        let status = read("status");
        let fields: Vec<_> = stat.rsplit_once(") ").unwrap().1.split(' ').collect();
        let cpus = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:\t"));
        Scheduling {
            policy: fields[38].parse().unwrap(),
            niceness: fields[16].parse().unwrap(),
            cpus: cpus.unwrap().into(),
        }
    }

    fn of_library_thread() -> Scheduling {
        let (sender, receiver) = mpsc::channel();
        spawn("onceflight-test", move || sender.send(current()).unwrap()).unwrap();
        receiver.recv().unwrap()
    }

    /// Runs a command with the calling thread's ID as its last argument.
    fn apply(command: &str) -> bool {
        let mut words = command.split(' ');
        let id = crate::platform::thread::system::id().to_string();
        Command::new(words.next().unwrap()).args(words).arg(id).output().unwrap().status.success()
    }

    fn pin_to_one_cpu() {
        let cpu: String = current().cpus.chars().take_while(char::is_ascii_digit).collect();
        assert!(apply(&format!("taskset -c -p {cpu}")));
    }

    #[test]
    fn thread_inherits_policy_affinity_and_niceness() {
        let creator = thread::spawn(|| {
            pin_to_one_cpu();
            assert!(apply("renice --priority 19 --pid") && apply("chrt --batch -p 0"));
            assert_eq!((current().policy, current().niceness), (libc::SCHED_BATCH, 19));
            assert_eq!(of_library_thread(), current());
        });
        creator.join().unwrap();
    }

    #[test]
    fn thread_of_real_time_creator_gets_default_policy_and_all_cpus() {
        for policy in ["--fifo", "--rr", "--fifo --reset-on-fork"] {
            let creator = thread::spawn(move || {
                // Asking for every CPU shows which ones the cpuset allows.
                assert!(apply("taskset -c -p 0-1023"));
                let all_cpus = current().cpus;
                pin_to_one_cpu();
                if !apply(&format!("chrt {policy} -p 1")) {
                    // The test harness captures `eprintln`.
                    let notice = "real-time policies SKIPPED: they need CAP_SYS_NICE";
                    return writeln!(io::stderr(), "{notice}").unwrap();
                }
                let before = current();
                let started = of_library_thread();
                assert_eq!((started.policy, started.cpus), (libc::SCHED_OTHER, all_cpus));
                assert_eq!(current(), before, "the creator must keep its settings");
            });
            creator.join().unwrap();
        }
    }
}
