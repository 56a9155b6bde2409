//! The types of values, and the forms in which puts take them.

use std::borrow::Cow;

use super::key::Uuid;
use super::key::{self, FromTuple, Key};
use crate::type_record::{map_paths, without_modules};

/// Why a [`Value`] or a [`FromTuple`] could not be converted. `?` converts any error to it, and `into` converts a
/// string.
pub type ValueError = Box<dyn std::error::Error + Send + Sync>;

/// The type of a [`Table`](crate::Table)'s values.
///
/// Every [`Key`] type is one. `Vec<u8>`, `[u8; N]`, `String` and [`Uuid`] are stored as they are, numbers in big-endian
/// order with the width of their type, `bool` as one byte, and `()` as no bytes. The others are stored like keys.
///
/// The feature `serde` adds `Json<T>`. For another format, call any serializer:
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
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a type of a table's values",
    note = "use `Json<{Self}>` with the feature `serde`, or implement `Value` for a type of your own"
)]
pub trait Value: Sized {
    /// The bytes to store. After an error, the put fails with [`Error::InvalidArgument`](crate::Error::InvalidArgument).
    fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError>;

    /// The reverse of [`Value::encode`]. After an error, the read fails with [`Error::Decode`](crate::Error::Decode).
    fn decode(bytes: &[u8]) -> Result<Self, ValueError>;

    /// The name that a table records. The default is the type's name, such as `Json<User>`, so the type may move to
    /// another module. Return the old name if you rename the type, and a new one if you change its format.
    fn recorded_name() -> String {
        type_path::<Self>()
    }
}

/// A [`Value`] that a view can lend without a copy: a `Cow<str>` for a `String`, and a `Cow<[u8]>` for a `Vec<u8>`. See
/// [`ViewTable::get_borrowed`](crate::ViewTable::get_borrowed).
pub trait BorrowedValue: Value {
    /// What a read returns. It may refer to the stored bytes. For compressed ones it is made from [`Value::decode`].
    type Borrowed<'a>: From<Self>;

    /// Like [`Value::decode`].
    fn decode_borrowed(bytes: &[u8]) -> Result<Self::Borrowed<'_>, ValueError>;
}

impl BorrowedValue for String {
    type Borrowed<'a> = Cow<'a, str>;

    fn decode_borrowed(bytes: &[u8]) -> Result<Cow<'_, str>, ValueError> {
        Ok(str::from_utf8(bytes)?.into())
    }
}

impl BorrowedValue for Vec<u8> {
    type Borrowed<'a> = Cow<'a, [u8]>;

    fn decode_borrowed(bytes: &[u8]) -> Result<Cow<'_, [u8]>, ValueError> {
        Ok(bytes.into())
    }
}

/// The crates whose modules may change with a release of Rust or of Graven.
const CRATES_WITHOUT_PATHS: [&str; 4] = ["alloc", "core", "std", "graven"];

/// The name of a type without lifetimes, and with `crate` for the name of its crate, which differs between the programs
/// that use one store.
pub(super) fn type_path<T>() -> String {
    let name = std::any::type_name::<T>().replace("'_, ", "").replace("<'_>", "");
    map_paths(&name, |path| match path.split_once("::") {
        Some((first, _)) if CRATES_WITHOUT_PATHS.contains(&first) => without_modules(path),
        Some((first, rest)) if !first.is_empty() => format!("crate::{rest}"),
        _ => path.to_owned(),
    })
}

pub(super) fn short_type_name<T>() -> String {
    without_modules(&type_path::<T>())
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

    fn recorded_name() -> String {
        Self::recorded_key_name(&[])
    }
}

impl<const N: usize> Value for [u8; N] {
    fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        Ok(Cow::Borrowed(self))
    }

    fn decode(bytes: &[u8]) -> Result<Self, ValueError> {
        bytes.try_into().map_err(|_| format!("expected {N} bytes, but found {}", bytes.len()).into())
    }

    fn recorded_name() -> String {
        Self::recorded_key_name(&[])
    }
}

impl Value for String {
    fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        Ok(Cow::Borrowed(self.as_bytes()))
    }

    fn decode(bytes: &[u8]) -> Result<Self, ValueError> {
        Ok(str::from_utf8(bytes)?.to_owned())
    }

    fn recorded_name() -> String {
        Self::recorded_key_name(&[])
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

    fn recorded_name() -> String {
        Self::recorded_key_name(&[])
    }
}

impl Value for bool {
    fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        Ok(Cow::Borrowed(if *self { &[1] } else { &[0] }))
    }

    fn decode(bytes: &[u8]) -> Result<Self, ValueError> {
        match u8::decode(bytes)? {
            0 => Ok(false),
            1 => Ok(true),
            byte => Err(format!("expected 0 or 1, but found {byte}").into()),
        }
    }

    fn recorded_name() -> String {
        Self::recorded_key_name(&[])
    }
}

impl Value for Uuid {
    fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        Ok(Cow::Borrowed(&self.0))
    }

    fn decode(bytes: &[u8]) -> Result<Self, ValueError> {
        Value::decode(bytes).map(Uuid)
    }

    fn recorded_name() -> String {
        Self::recorded_key_name(&[])
    }
}

macro_rules! number_values {
    ($($type:ty),*) => {$(
        impl Value for $type {
            fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
                Ok(Cow::Owned(self.to_be_bytes().to_vec()))
            }

            fn decode(bytes: &[u8]) -> Result<Self, ValueError> {
                Value::decode(bytes).map(Self::from_be_bytes)
            }

            fn recorded_name() -> String {
                Self::recorded_key_name(&[])
            }
        }
    )*};
}

number_values!(u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize, f32, f64);

/// Implements [`Value`] for a key type with the encoding of keys.
macro_rules! value_like_key {
    ($type:ty, $($parameter:ident: $bound:ident),+) => {
        #[diagnostic::do_not_recommend]
        impl<$($parameter: $bound),+> Value for $type {
            fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
                Ok(Cow::Owned(key::encode::<Self>(self).finish_for_put()?))
            }

            fn decode(bytes: &[u8]) -> Result<Self, ValueError> {
                Ok(key::decode(bytes)?)
            }

            fn recorded_name() -> String {
                Self::recorded_key_name(&[])
            }
        }
    };
}

value_like_key!(K, K: FromTuple);
value_like_key!(Option<K>, K: Key);
value_like_key!((A,), A: Key);
value_like_key!((A, B), A: Key, B: Key);
value_like_key!((A, B, C), A: Key, B: Key, C: Key);
value_like_key!((A, B, C, D), A: Key, B: Key, C: Key, D: Key);
value_like_key!((A, B, C, D, E), A: Key, B: Key, C: Key, D: Key, E: Key);
value_like_key!((A, B, C, D, E, F), A: Key, B: Key, C: Key, D: Key, E: Key, F: Key);
value_like_key!((A, B, C, D, E, F, G), A: Key, B: Key, C: Key, D: Key, E: Key, F: Key, G: Key);
value_like_key!((A, B, C, D, E, F, G, H), A: Key, B: Key, C: Key, D: Key, E: Key, F: Key, G: Key, H: Key);
