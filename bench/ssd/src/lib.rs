//! `graven-bench ssd`: measures the ceilings of a device, drives it through the library, and names the limit of each
//! result.

#[doc(hidden)]
pub mod page;
#[doc(hidden)]
pub mod report;
