//! Old names of public items, kept so that released programs compile.

use std::time::Instant;

use crate::{Attributes, Span};

impl Span {
    #[doc(hidden)]
    #[deprecated(note = "use `begin_operation`")]
    pub fn begin_work(&self, name: &str, attributes: Attributes) {
        self.begin_operation(name, attributes)
    }
}
impl Span {
    #[doc(hidden)]
    #[deprecated(note = "use `operation`")]
    pub fn work(&self) -> Option<&Span> {
        self.operation()
    }
}
impl Span {
    #[doc(hidden)]
    #[deprecated(note = "use `record_phase`")]
    pub fn part(&self, name: &'static str, from: Instant, to: Instant) {
        self.record_phase(name, from, to)
    }
}
