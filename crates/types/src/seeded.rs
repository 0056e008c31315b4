//! Seeded bugs: places where a build for the harness can break a promise on purpose, to prove that it would be found.
//!
//! `if bug!("id") { … }` is one line of the code that it breaks. Without the feature `seeded-bugs` it is the constant
//! `false`, and nothing of it is left in a program. With it one bug of the process is switched on by its id, which ordinary
//! tests read from an environment variable. What each one breaks, and which run finds it, stands in the catalogue
//! (`jepsen/bugs`).

/// Whether this seeded bug is switched on: never, outside of a build for the harness.
#[macro_export]
macro_rules! bug {
    ($id:literal) => {
        $crate::seeded::is_on($id)
    };
}

#[cfg(all(feature = "seeded-bugs", not(debug_assertions)))]
compile_error!("seeded bugs are for the harness: a release has none");

#[cfg(feature = "seeded-bugs")]
mod switch {
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// Names the bug of a process that has no option for it, such as a test.
    const VARIABLE: &str = "ASHLAR_SEEDED_BUG";

    static ON: OnceLock<String> = OnceLock::new();
    static MADE: AtomicU64 = AtomicU64::new(0);

    /// Switches one bug on, for the rest of the process. It comes before all else: whoever asks first decides, too.
    pub fn switch_on(id: &str) {
        ON.get_or_init(|| id.to_owned());
    }

    /// Whether it is switched on, by a call or from outside.
    pub fn is_on(id: &'static str) -> bool {
        let on = ON.get_or_init(|| std::env::var(VARIABLE).unwrap_or_default());
        let is_on = on == id;
        if is_on {
            MADE.fetch_add(1, Ordering::Relaxed);
        }
        is_on
    }

    /// How often the code has come to the bug that is on: where it never did, the process was as without it.
    pub fn made() -> u64 {
        MADE.load(Ordering::Relaxed)
    }
}

#[cfg(feature = "seeded-bugs")]
pub use switch::{is_on, made, switch_on};

/// There are none in this build.
#[cfg(not(feature = "seeded-bugs"))]
#[inline]
pub const fn is_on(_id: &str) -> bool {
    false
}
