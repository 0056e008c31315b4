//! One replica of a range: its creation, its state machine, and its replacement after damage.

pub(crate) mod birth;
pub(crate) mod breakage;
pub(crate) mod inspect;
pub(crate) mod ledger;
pub(crate) mod machine;
pub(crate) mod marks;
mod new_content;
pub(crate) mod refill;
pub(crate) mod tail;
pub(crate) mod time;
