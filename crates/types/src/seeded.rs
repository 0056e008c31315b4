//! Seeded bugs: deliberate violations of guarantees, which prove that the test harness detects
//! them.
//!
//! `if bug!("id") { … }` marks the code to break. Without the feature `seeded-bugs` it is the
//! constant `false`, and is compiled out. With it, a process enables one bug by id; ordinary tests
//! take the id from an environment variable. The catalogue (`jepsen/bugs`) lists what each bug
//! breaks and which run detects it.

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

    /// Enables one bug for the rest of the process. Call it first: the first check fixes the
    /// choice.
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

    /// How often the enabled bug was reached. At 0, it has had no effect.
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
