//! One replica of a range: its creation, its state machine, and its replacement after damage.

pub(crate) mod corruption;
pub(crate) mod creation;
pub(crate) mod inspect;
pub(crate) mod machine;
pub(crate) mod marks;
mod new_content;
pub(crate) mod range_state;
pub(crate) mod resync;
pub(crate) mod tail;
pub(crate) mod time;
