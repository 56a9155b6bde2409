//! Old names of public items, kept so that released programs compile.

impl crate::Encoding { #[doc(hidden)] #[deprecated(note = "use `detect`")] pub fn of(prefix: &[u8]) -> Self { Self::detect(prefix) } }
