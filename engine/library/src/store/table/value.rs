//! The types of values, and the forms in which puts take them.

use std::borrow::Cow;

/// Why a [`Value`] could not be encoded or decoded. `?` converts any error to it, and `into` converts a string.
pub type ValueError = Box<dyn std::error::Error + Send + Sync>;

/// The type of a [`Table`](crate::Table)'s values.
///
/// `Vec<u8>`, `[u8; N]` and `String` are stored as they are, integers in big-endian order with the width of their type,
/// and `()` as no bytes. For a type of your own, call any serializer:
///
/// ```
/// use std::borrow::Cow;
///
/// use graven::{Value, ValueError};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct User {
///     name: String,
/// }
///
/// impl Value for User {
///     fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
///         Ok(serde_json::to_vec(self)?.into())
///     }
///
///     fn decode(bytes: &[u8]) -> Result<User, ValueError> {
///         Ok(serde_json::from_slice(bytes)?)
///     }
/// }
/// ```
pub trait Value: Sized {
    /// The bytes to store. After an error, the put fails with [`Error::InvalidArgument`](crate::Error::InvalidArgument).
    fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError>;

    /// The reverse of [`Value::encode`]. After an error, the read fails with [`Error::Decode`](crate::Error::Decode).
    fn decode(bytes: &[u8]) -> Result<Self, ValueError>;
}

/// A form in which puts take a value of the type `V`: the value, a reference to it, `&str` for a `String`, or a reference
/// to a slice or an array for a `Vec<u8>`.
#[diagnostic::on_unimplemented(message = "`{Self}` is not a form of the value type `{V}`")]
pub trait AsValue<V> {
    /// The bytes that [`Value::encode`] returns for the value.
    fn encode_value(&self) -> Result<Cow<'_, [u8]>, ValueError>;
}

impl<V: Value> AsValue<V> for V {
    fn encode_value(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        V::encode(self)
    }
}

impl<V: Value> AsValue<V> for &V {
    fn encode_value(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        V::encode(self)
    }
}

impl AsValue<String> for &str {
    fn encode_value(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        Ok(Cow::Borrowed(self.as_bytes()))
    }
}

impl AsValue<Vec<u8>> for &[u8] {
    fn encode_value(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        Ok(Cow::Borrowed(self))
    }
}

impl<const N: usize> AsValue<Vec<u8>> for &[u8; N] {
    fn encode_value(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        Ok(Cow::Borrowed(self.as_slice()))
    }
}

impl Value for Vec<u8> {
    fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        Ok(Cow::Borrowed(self))
    }

    fn decode(bytes: &[u8]) -> Result<Self, ValueError> {
        Ok(bytes.to_vec())
    }
}

impl<const N: usize> Value for [u8; N] {
    fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        Ok(Cow::Borrowed(self))
    }

    fn decode(bytes: &[u8]) -> Result<Self, ValueError> {
        bytes.try_into().map_err(|_| format!("expected {N} bytes, but found {}", bytes.len()).into())
    }
}

impl Value for String {
    fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        Ok(Cow::Borrowed(self.as_bytes()))
    }

    fn decode(bytes: &[u8]) -> Result<Self, ValueError> {
        Ok(str::from_utf8(bytes)?.to_owned())
    }
}

impl Value for () {
    fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        Ok(Cow::Borrowed(&[]))
    }

    fn decode(bytes: &[u8]) -> Result<Self, ValueError> {
        <[u8; 0]>::decode(bytes)?;
        Ok(())
    }
}

macro_rules! integer_values {
    ($($type:ty),*) => {$(
        impl Value for $type {
            fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
                Ok(Cow::Owned(self.to_be_bytes().to_vec()))
            }

            fn decode(bytes: &[u8]) -> Result<Self, ValueError> {
                Value::decode(bytes).map(Self::from_be_bytes)
            }
        }
    )*};
}

integer_values!(u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize);
