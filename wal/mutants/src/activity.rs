//! Faults of waking an idle member. They have their own switch, because the released [`Fault`](crate::Fault) is
//! exhaustive.

/// A wake-up that is lost.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActivityFault {
    /// The first activity after an idle period does not notify the tasks.
    SkipsNotification,
}

#[cfg(feature = "planting")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<ActivityFault>> = const { std::cell::Cell::new(None) };
}

impl ActivityFault {
    /// Plants it in this thread, replacing the previous one.
    #[cfg(feature = "planting")]
    pub fn plant(self) {
        PLANTED.set(Some(self));
    }

    /// Whether it is planted in this thread.
    #[inline(always)]
    pub fn is_planted(self) -> bool {
        #[cfg(feature = "planting")]
        let planted = PLANTED.get();
        #[cfg(not(feature = "planting"))]
        let planted = None;
        planted == Some(self)
    }
}
