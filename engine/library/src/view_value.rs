//! The bytes of a value that a view returns.

use std::array::TryFromSliceError;
use std::borrow::{Borrow, Cow};
use std::fmt;
use std::ops::Deref;

/// A value from a [`View`](crate::View), which is used like a `&[u8]`. It is borrowed from the view, unless it is stored
/// compressed. Then it owns its bytes, and frees them when it is dropped.
///
/// ```
/// # let store = graven::Store::temporary()?;
/// store.put("visits", 7_u64.to_be_bytes())?;
/// let view = store.view()?;
/// let value = view.get("visits")?.unwrap();
/// assert_eq!(value, [0, 0, 0, 0, 0, 0, 0, 7]);
/// assert_eq!(value.len(), 8);
/// assert_eq!(u64::from_be_bytes(value.try_into()?), 7);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ViewValue<'a>(pub(crate) Cow<'a, [u8]>);

impl ViewValue<'_> {
    /// The bytes. They are copied only if they are borrowed.
    pub fn into_owned(self) -> Vec<u8> {
        self.0.into_owned()
    }
}

impl Deref for ViewValue<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for ViewValue<'_> {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Borrow<[u8]> for ViewValue<'_> {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for ViewValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<'a, B: Into<Cow<'a, [u8]>>> From<B> for ViewValue<'a> {
    fn from(bytes: B) -> ViewValue<'a> {
        ViewValue(bytes.into())
    }
}

impl From<ViewValue<'_>> for Vec<u8> {
    fn from(value: ViewValue<'_>) -> Vec<u8> {
        value.into_owned()
    }
}

impl<const N: usize> TryFrom<ViewValue<'_>> for [u8; N] {
    type Error = TryFromSliceError;

    fn try_from(value: ViewValue<'_>) -> Result<[u8; N], TryFromSliceError> {
        value[..].try_into()
    }
}

macro_rules! compare_with {
    ($([$($generics:tt)*] $bytes:ty),*) => {$(
        impl<$($generics)*> PartialEq<$bytes> for ViewValue<'_> {
            fn eq(&self, other: &$bytes) -> bool {
                self[..] == other[..]
            }
        }
    )*};
}

compare_with!([] [u8], [] &[u8], [] Vec<u8>, [] &Vec<u8>, [const N: usize] [u8; N], [const N: usize] &[u8; N]);
