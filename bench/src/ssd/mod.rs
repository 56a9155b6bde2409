//! `graven-bench ssd`: measures the ceilings of a device, drives it through the library, and names the limit of each
//! result. It uses only the library's public calls.
//!
//! | module | job |
//! |---|---|
//! | `run` | the order of the stages; start here |
//! | `arguments`, `plan` | the flags, and the bounds on space, memory and writes that follow from them |
//! | `ceilings`, `test_files` | the device without the engine |
//! | `commits`, `search`, `reads` | the device through the engine |
//! | `values` | values that can be verified |
//! | `session`, `callers`, `usage` | the stores, the threads of one measurement, and the kernel's counters meanwhile |
//! | `limit` | what kept a rate from being higher |
//! | `report`, `text`, `page` | the results |
//! | `bus_error` | the cleanup after a mapped page could not be read |

mod arguments;
mod bus_error;
mod callers;
mod ceilings;
mod commits;
mod limit;
pub mod page;
mod plan;
mod reads;
pub mod report;
mod run;
mod search;
mod session;
mod test_files;
mod text;
mod usage;
mod values;

pub use arguments::Arguments;
pub use run::run;
pub use text::text;
