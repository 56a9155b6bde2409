//! The active alarms.

pub use crate::deprecated::alarm::*;
pub(crate) use state::alarm::*;
pub use state::alarm::{ActiveAlarms, Alarms};
