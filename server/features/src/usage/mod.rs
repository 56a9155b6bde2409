//! A member's usage statistics, behind the service `gravenpb.Usage`. They are local, bounded in memory, and no input
//! of apply.
//!
//! ```text
//!   event loops --observer--> counters of each connection -----> clients      exact
//!               \-----------> samples of requests -------------> traffic      exact at low rates
//!   warnings about slow requests ------------------------------> slow
//!   a thread graven-watchdog:  reads the revision and clock ---> times        also in a file
//!   the thread graven-usage: reads the store on demand --------> space        exact
//!   the member's counters, these samples, its warnings --------> record       48 hours, in a file
//! ```
//!
//! A request pays only for the observer: a few additions to counters that no other thread writes, and no clock read.

mod clients;
mod diagnostic_record;
mod limits;
mod observer;
mod prefix;
mod request_key;
mod scope;
mod space;
mod statistics;
mod times;
mod traffic;
mod updater;

pub use clients::{ConnectionId, Watchers};
pub use diagnostic_record::{
    DiagnosticRecord, Figure, Figures, fuzz_record, record_examples, restrict_record,
};
pub use limits::{
    MAX_SAMPLED_KEY_BYTES, check_clients, check_record, check_space, check_times, check_traffic,
};
pub use observer::note_user;
pub use request_key::RequestKey;
pub use scope::Scope;
pub use space::{SpaceWorker, count_children};
pub use statistics::Statistics;
pub use times::wall_ms;
pub use updater::StatisticsUpdater;
