//! Why writes wait or get `too many requests`, in the words that the log, the metrics and the findings share.

/// The stage that does not keep up with the writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overload {
    /// Too many changes are in memory.
    Checkpoint,
    /// The history has grown too much during a compaction.
    Compaction,
    /// Too many committed entries are not applied.
    Apply,
    /// Too many proposals are pending.
    #[default]
    Log,
}

impl Overload {
    /// In the order of their values.
    pub const ALL: [Overload; 4] = [Self::Checkpoint, Self::Compaction, Self::Apply, Self::Log];

    /// The `method` of the `FailedRequests` whose `code` is a [label](Self::label).
    pub const METHOD: &str = "overload";

    /// The label `cause` of the metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::Checkpoint => "checkpoint",
            Self::Compaction => "compaction",
            Self::Apply => "apply",
            Self::Log => "log",
        }
    }

    /// Whether `graven_refused_for_memory_total` counts it too.
    pub fn is_of_database(self) -> bool {
        matches!(self, Self::Checkpoint | Self::Compaction)
    }

    /// A part of a sentence.
    pub fn summary(self) -> &'static str {
        match self {
            Self::Checkpoint => "checkpoints do not keep up",
            Self::Compaction => "a compaction does not keep up",
            Self::Apply => "committed entries are not applied fast enough",
            Self::Log => "too many writes are in flight",
        }
    }

    /// What an operator does.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Checkpoint => {
                "Use a faster disk for the database, or more CPU time for compression. For small values, raise --checkpoint-bytes if there is memory for it."
            }
            Self::Compaction => {
                "Limit the writes with `gravenctl limit`, or give the database a faster disk or more CPU time."
            }
            Self::Apply => {
                "Find expensive writes with `gravenctl top`, or give the member more CPU time and page cache."
            }
            Self::Log => "Check the log's disk and the links to the peers, or send fewer writes at a time.",
        }
    }
}
