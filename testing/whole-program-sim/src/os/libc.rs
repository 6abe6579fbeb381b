//! Replaces the functions of the C library through which time and chance reach a program.
//!
//! The linker prefers a program's own definitions to those of a shared library. So std, tokio and
//! every other crate get the simulated clock and seeded randomness without knowing it.

#![allow(unsafe_code)]

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::{self, c_int, c_uint, c_void};

use super::{clock, process, random};

/// The reading of the wall clock when a simulation begins: a day in January 2027.
const WALL_CLOCK_START: Duration = Duration::from_secs(1_800_000_000);
/// The reading of all clocks but the wall clock when a simulation begins. It is far enough from zero for code that
/// looks back.
const UPTIME_START: Duration = Duration::from_secs(1_000_000);

/// Whether the C library's clock and random numbers are replaced by simulated ones in this process. It stays false in
/// the parent process that starts the simulations.
static IS_REPLACED: AtomicBool = AtomicBool::new(false);

pub(super) fn replace() {
    IS_REPLACED.store(true, Ordering::Relaxed);
}

/// Turns address space randomization off for the programs that this process starts. Returns false if it was off
/// already.
pub(super) fn stop_randomizing_addresses() -> io::Result<bool> {
    const QUERY: c_int = -1;
    // SAFETY: the call takes and returns numbers.
    let set = |persona: c_int| Errno::result(unsafe { libc::personality(persona as c_uint as _) });
    let before = set(set(QUERY)? | libc::ADDR_NO_RANDOMIZE)?;
    Ok(before & libc::ADDR_NO_RANDOMIZE == 0)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(id: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    if !IS_REPLACED.load(Ordering::Relaxed) {
        // SAFETY: the system call has the contract of this function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, id, time) } as c_int;
    }
    let now = match id {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => {
            clock::now() + clock::with_wall_error(WALL_CLOCK_START)
        }
        // Computing takes no simulated time.
        libc::CLOCK_THREAD_CPUTIME_ID | libc::CLOCK_PROCESS_CPUTIME_ID => std::time::Duration::ZERO,
        _ => clock::now() + UPTIME_START,
    };
    // SAFETY: the caller passes room for a `timespec`.
    unsafe { time.write(libc::timespec { tv_sec: now.as_secs() as _, tv_nsec: now.subsec_nanos() as _ }) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, len: usize, flags: c_uint) -> isize {
    if !IS_REPLACED.load(Ordering::Relaxed) {
        // SAFETY: the system call has the contract of this function.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) } as isize;
    }
    if len > 0 {
        // SAFETY: the caller passes room for `len` bytes, which are initialized before they are borrowed.
        random::fill(unsafe {
            buffer.write_bytes(0, len);
            std::slice::from_raw_parts_mut(buffer.cast(), len)
        });
    }
    len as isize
}

/// Replaces the C library's `getrusage` by one that reports zeros, because simulated work takes no processor time.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrusage(_who: c_int, usage: *mut libc::rusage) -> c_int {
    // SAFETY: the caller passes room for a `rusage`, which consists of numbers.
    unsafe { usage.write_bytes(0, 1) };
    0
}

/// Replaces the C library's `connect` by one that always fails with `EPERM`. A socket that has not come from
/// `tercet-os` must not reach the real network, which may have the same addresses as the simulated one.
#[unsafe(no_mangle)]
extern "C" fn connect(_socket: c_int, _address: *const c_void, _len: libc::socklen_t) -> c_int {
    Errno::EPERM.set();
    -1
}

/// Replaces the C library's `epoll_wait`, which a runtime calls when it has nothing to do before its next timer, and
/// ends the step of the simulated process. It never returns an event: only simulated processes have runtimes, and they
/// have no real sockets.
#[unsafe(no_mangle)]
extern "C" fn epoll_wait(_epoll: c_int, _events: *mut c_void, _events_max: c_int, millis: c_int) -> c_int {
    process::wait(u64::try_from(millis).ok().map(Duration::from_millis));
    0
}

/// Replaces the C library's `mmap` by one that hands out addresses in order. mimalloc asks the kernel itself for a random
/// place for its heap, and the moments at which it maps its tables depend on that place. Those would move the stacks of
/// later threads, from whose addresses hashbrown takes its seeds.
#[unsafe(no_mangle)]
unsafe extern "C" fn mmap(
    address: *mut c_void,
    len: usize,
    protection: c_int,
    flags: c_int,
    file: c_int,
    offset: libc::off_t,
) -> *mut c_void {
    const ALIGNMENT: usize = 4 << 20;
    static NEXT: AtomicUsize = AtomicUsize::new(1 << 45);
    let address = match flags & libc::MAP_FIXED {
        0 => NEXT.fetch_add(len.next_multiple_of(ALIGNMENT), Ordering::Relaxed),
        _ => address.addr(),
    };
    // SAFETY: the system call has the contract of this function, and without `MAP_FIXED` the address is only a hint.
    unsafe { libc::syscall(libc::SYS_mmap, address, len, protection, flags, file, offset) as *mut c_void }
}
