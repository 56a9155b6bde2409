//! What a text says about the latency of syncs, in the same form for every source.

/// A figure is known only to be within these bounds, in microseconds.
pub(super) type Bounds = [f64; 2];

#[derive(Default)]
pub(super) struct Results {
    pub(super) syncs: Vec<Syncs>,
    /// etcd's backend commits.
    pub(super) commits: Vec<Syncs>,
    pub(super) left_out: Vec<LeftOut>,
    /// Sentences on how the text was understood.
    pub(super) notes: Vec<String>,
}

/// The syncs of one job of fio, or of one member.
#[derive(Clone, Debug, Default)]
pub(super) struct Syncs {
    /// Such as `job mytest` or `member 2`.
    pub(super) name: String,
    pub(super) source: Source,
    pub(super) count: Option<f64>,
    pub(super) p50_us: Bounds,
    pub(super) p99_us: Bounds,
    /// The p50 and the p99 of the sync alone, if those above include the write before it.
    pub(super) without_write_us: Option<[Bounds; 2]>,
    /// The p99 of the time that a new write waits for the sync in progress.
    pub(super) wait_us: Bounds,
    /// The longest sync took at least this long.
    pub(super) longest_us: f64,
    /// The syncs of over a second. Only metrics count them.
    pub(super) stalls: f64,
    /// With a doubt, these syncs can show that a disk is unfit, but not that it is fit.
    pub(super) doubt: Option<Doubt>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Source {
    #[default]
    Fio,
    /// A job of fio with only a rate. Its mean takes the place of the p50.
    FioRate,
    /// Metrics since the member's start.
    Scrape,
    /// The difference between two scrapes.
    Interval,
}

#[derive(Clone, Debug)]
pub(super) struct Doubt {
    /// Continues a sentence that begins with the result's name.
    pub(super) why: String,
    pub(super) remedy: &'static str,
    /// Whether the figures are implausible, and not merely incomplete.
    pub(super) looks_bad: bool,
}

/// A part of the text that is not judged.
pub(super) struct LeftOut {
    pub(super) name: String,
    /// Continues a sentence that begins with the name.
    pub(super) why: String,
    /// If so, the other parts cannot show that the disk is fit.
    pub(super) looks_bad: bool,
}

impl Syncs {
    /// The p50 and the p99 that are shown, and that etcd's guidance is about.
    pub(super) fn shown_us(&self) -> [Bounds; 2] {
        self.without_write_us.unwrap_or([self.p50_us, self.p99_us])
    }
}

impl Source {
    pub(super) fn is_fio(self) -> bool {
        matches!(self, Source::Fio | Source::FioRate)
    }
}

impl Doubt {
    pub(super) fn incomplete(why: impl Into<String>, remedy: &'static str) -> Option<Doubt> {
        Some(Doubt { why: why.into(), remedy, looks_bad: false })
    }

    pub(super) fn implausible(why: impl Into<String>, remedy: &'static str) -> Option<Doubt> {
        Some(Doubt { why: why.into(), remedy, looks_bad: true })
    }
}

pub(super) fn worst(all: &[Syncs], figure: impl Fn(&Syncs) -> Bounds) -> Bounds {
    [0, 1].map(|end| all.iter().map(|syncs| figure(syncs)[end]).fold(0.0, f64::max))
}
