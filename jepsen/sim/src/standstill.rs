//! The clocks of the machine stand still for this process.
//!
//! Our own code asks `host` for the time; libraries ask the machine. h2 forgets a stream a real second after it was reset, and
//! answers what still comes for it otherwise from then on: so a run depended on how fast its processor was. The standard
//! library reads all clocks by the C function `clock_gettime`, and the linker prefers ours.

use std::ffi::{c_int, c_long};

/// What every clock says, in seconds: 2026-01-01.
const MOMENT: c_long = 1_767_225_600;

/// `struct timespec` where `time_t` is a `long`.
#[repr(C)]
struct Timespec {
    seconds: c_long,
    nanoseconds: c_long,
}

#[expect(unsafe_code, reason = "it takes the place of a function of the C library")]
// SAFETY: it has the signature of that function, whose callers pass room for one `timespec`.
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
