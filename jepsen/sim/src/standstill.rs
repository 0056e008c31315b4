//! Freezes the real clocks of this process, to keep runs deterministic.
//!
//! Our code takes the time from `host`, but libraries read the system clock. For example, h2
//! forgets a reset stream after one real second and then treats late frames differently, so a run
//! would depend on CPU speed. The standard library reads all clocks through the C function
//! `clock_gettime`, and the linker prefers the definition here.

use std::ffi::{c_int, c_long};

/// The value of every clock, in seconds: 2026-01-01.
const MOMENT: c_long = 1_767_225_600;

/// `struct timespec` where `time_t` is a `long`.
#[repr(C)]
struct Timespec {
    seconds: c_long,
    nanoseconds: c_long,
}

#[expect(unsafe_code, reason = "it takes the place of a function of the C library")]
// SAFETY: the signature matches the C function, whose callers pass space for one `timespec`.
#[unsafe(no_mangle)]
extern "C" fn clock_gettime(_clock: c_int, time: &mut std::mem::MaybeUninit<Timespec>) -> c_int {
    time.write(Timespec { seconds: MOMENT, nanoseconds: 0 });
    0
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant, SystemTime};

    #[test]
    fn no_time_passes_for_whoever_asks_the_machine() {
        let before = (Instant::now(), SystemTime::now());
        std::thread::sleep(Duration::from_millis(2));
        assert_eq!((Instant::now(), SystemTime::now()), before);
    }
}
