//! Old names of public items, kept so that released programs compile.

impl crate::Encoding {
    #[doc(hidden)]
    #[deprecated(note = "use `detect`")]
    pub fn of(prefix: &[u8]) -> Self {
        Self::detect(prefix)
    }
}
impl crate::LogRateLimiter {
    #[doc(hidden)]
    #[deprecated(note = "use `allow_line`")]
    pub fn line(&self, now: std::time::Instant) -> Option<u32> {
        self.allow_line(now)
    }
}
