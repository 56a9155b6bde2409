//! A member's accounts, behind the service `gravenpb.Usage`. They are local, bounded in memory, and no input of apply.
//!
//! ```text
//!   event loops --observer--> counters of each connection -----> clients      exact
//!               \-----------> samples of requests -------------> traffic      exact at low rates
//!   warnings about slow requests ------------------------------> slow
//!   the thread graven-datadir: reads the revision and clock ---> times        also in a file
//!   the thread graven-usage: reads the store on demand --------> space        exact
//!   the member's counters, these samples, its warnings --------> record       48 hours, in a file
//! ```
//!
//! A request pays only for the observer: a few additions to counters that no other thread writes, and no clock read.

mod accounts;
mod clients;
mod deprecated;
mod limits;
mod lock;
mod observer;
mod prefix;
mod record;
mod recording;
mod request_key;
mod scope;
mod space;
mod times;
mod traffic;

pub use accounts::Accounts;
pub use clients::{ConnectionId, Watchers};
pub use deprecated::Recorder;
#[doc(hidden)]
pub use limits::MAX_SAMPLED_KEY_BYTES;
pub use limits::{check_clients, check_record, check_space, check_times, check_traffic};
pub use observer::note_user;
#[doc(hidden)]
pub use record::{Figure, Figures, Record, fuzz_record, record_examples, restrict_record};
#[doc(hidden)]
pub use recording::Recording;
pub use request_key::RequestKey;
pub use scope::Scope;
pub use space::{SpaceWorker, count_children};
#[doc(hidden)]
pub use times::wall_ms;
