//! Former names of public items.

use crate::EtcdCheck;

impl EtcdCheck {
    #[doc(hidden)]
    #[deprecated(note = "use `is_valid_load`")]
    pub fn knows(load: &str) -> bool {
        EtcdCheck::is_valid_load(load)
    }
}

#[cfg(feature = "testing")]
#[doc(hidden)]
#[deprecated(note = "use `responses`")]
pub fn answers<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) {
    crate::parsers::responses(chunks)
}
