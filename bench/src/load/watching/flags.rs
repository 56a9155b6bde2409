//! The flags of the watch loads.

use clap::{Arg, Args};

use super::stamp::STAMP_BYTES;
use crate::error::{Error, Result};
use crate::load::job::ReadOptions;
use crate::load::plan::Plan;
use crate::measure::units::counted_plain;

/// The number of watches, streams and watched keys.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub(crate) struct WatchOptions {
    /// The number of watch streams, spread over the connections.
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) streams: u32,
    /// The total number of watches, spread over the streams.
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub(crate) watchers: u32,
    /// The number of keys that are watched and written, instead of --key-space. Each watch covers one key.
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub(crate) watched_keys: u32,
    /// Request the previous key-value pair in each event.
    #[arg(long)]
    pub(crate) prev_kv: bool,
}

/// The default rate of puts in `watch-latency`. It is low, so that events do not queue behind each other.
pub(crate) const WATCH_LATENCY_RATE: f64 = 100.0;

/// Gives a flag its default in `watch-latency`, which has one watch of one key.
pub(crate) fn watch_latency_default(flag: Arg) -> Arg {
    let is_count = ["streams", "watchers", "watched_keys"].contains(&flag.get_id().as_str());
    if is_count { flag.default_value("1") } else { flag }
}

/// Reads with concurrent watches.
#[derive(Args, Clone, Debug)]
pub(crate) struct WatchGetArguments {
    #[command(flatten)]
    pub(crate) watching: WatchOptions,
    /// First write this many events to each watched key. The watches then start at the first event, and restart when
    /// they have caught up. Without history they stay idle.
    #[arg(long, value_name = "EVENTS", default_value_t = 0)]
    pub(crate) history: u32,
    #[command(flatten)]
    pub(crate) read_flags: ReadOptions,
}

impl WatchOptions {
    /// A description for the report.
    pub(crate) fn details(&self) -> String {
        let WatchOptions { streams, watchers, watched_keys, prev_kv } = self;
        let prev_kv = if *prev_kv { ", with prev-kv" } else { "" };
        let some = |count: u32, what| counted_plain(count.into(), what);
        let (watchers, streams) = (some(*watchers, "watcher"), some(*streams, "stream"));
        format!("{watchers} on {streams}, {}{prev_kv}", some(*watched_keys, "watched key"))
    }

    /// The share of one thread.
    pub(super) fn of_thread(&self, plan: &Plan, thread: usize) -> WatchOptions {
        let [streams, watchers, watched_keys] = [self.streams, self.watchers, self.watched_keys]
            .map(|all| plan.share(thread, all as usize) as u32);
        WatchOptions { streams, watchers, watched_keys, prev_kv: self.prev_kv }
    }

    /// Fails with [`Error::Usage`] if the flags conflict with each other or with the plan.
    pub(crate) fn check(&self, plan: &Plan) -> Result<()> {
        let WatchOptions { streams, watchers, watched_keys, .. } = *self;
        let threads = plan.threads as u32;
        let message = if streams > watchers {
            format!(
                "--streams {streams} is more than --watchers {watchers}: some streams would have no watcher; give \
                 fewer"
            )
        } else if watched_keys > watchers {
            format!(
                "--watched-keys {watched_keys} is more than --watchers {watchers}: some keys would have no watcher; give \
                 fewer, or more watchers"
            )
        } else if threads > streams.min(watched_keys) {
            format!(
                "--threads {threads} is more than the number of streams or watched keys: each thread needs at least \
                 one of each"
            )
        } else if plan.value_sizes.min < STAMP_BYTES {
            format!(
                "--value-size {} is too small to identify the put of an event: give at least {}",
                plan.value_sizes, STAMP_BYTES
            )
        } else {
            return Ok(());
        };
        Err(Error::Usage(message))
    }
}
