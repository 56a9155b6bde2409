//! The types of keys, and the forms in which calls take them.

use super::tuple::{Decoder, Encoder, Integer, Malformed};

/// The type of a [`Table`](crate::Table)'s keys: an integer, `String`, `Vec<u8>`, `[u8; N]`, or a tuple of up to eight of
/// these or of further tuples. A table's keys are in the order of their type's [`Ord`]. Other crates cannot implement
/// this trait.
///
/// Keys are stored in FoundationDB's tuple encoding, after the table's name and a `/`. A key that is no tuple is stored
/// as a tuple of one element. So this Python code makes the store's key for `("mail", 7)` in the table `jobs`:
///
/// ```python
/// b"jobs/" + fdb.tuple.pack(("mail", 7))
/// ```
///
/// All integer types have the same encoding, so a table can change from `u32` to `i64` without a migration. Each key has
/// one encoding, which is that of FoundationDB's Python package. Any other is an [`Error::Decode`](crate::Error::Decode).
/// That package writes `u64::MAX` with a byte for its length. Go's package does not, so a table rejects that key from Go.
pub trait Key: AsKey<Self> + Sized {
    #[doc(hidden)]
    fn read_element(decoder: &mut Decoder<'_>) -> Result<Self, Malformed>;

    /// A tuple that is the whole key is not nested.
    #[doc(hidden)]
    fn read_key(decoder: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Self::read_element(decoder)
    }
}

/// A form in which calls take a key of the type `K`: the key, a reference to it, `&str` for a `String`, a slice or an
/// array for a `Vec<u8>`, or a tuple of such forms. For example, `("mail", 7)` is a form of `(String, u64)`.
#[diagnostic::on_unimplemented(message = "`{Self}` is not a form of the key type `{K}`")]
pub trait AsKey<K> {
    #[doc(hidden)]
    fn write_element(&self, encoder: &mut Encoder);

    /// A tuple that is the whole key is not nested.
    #[doc(hidden)]
    fn write_key(&self, encoder: &mut Encoder) {
        self.write_element(encoder);
    }

    #[doc(hidden)]
    const IS_TUPLE: bool = false;
}

/// A key of the type `K` in any [form](AsKey), or a tuple of its first elements. For example, `("mail",)` and
/// `("mail", 7)` are prefixes of `(String, u64)`. See [`TableRange`](crate::TableRange) for the keys that they select.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is neither a form of the key type `{K}` nor a tuple of its first elements",
    note = "a tuple of one element has a comma: `(element,)`"
)]
pub trait KeyPrefix<K> {
    #[doc(hidden)]
    fn write_prefix(&self, encoder: &mut Encoder);

    #[doc(hidden)]
    const IS_TUPLE: bool = true;
}

/// The encoding of a key, or of its first elements.
pub(super) fn encode<K>(key: &impl KeyPrefix<K>) -> Vec<u8> {
    let mut encoder = Encoder::default();
    key.write_prefix(&mut encoder);
    encoder.finish()
}

pub(super) fn decode<K: Key>(bytes: &[u8]) -> Result<K, Malformed> {
    let mut decoder = Decoder::new(bytes);
    let key = K::read_key(&mut decoder)?;
    decoder.finish()?;
    Ok(key)
}

impl<K, Q: AsKey<K> + ?Sized> AsKey<K> for &Q {
    const IS_TUPLE: bool = Q::IS_TUPLE;

    fn write_element(&self, encoder: &mut Encoder) {
        Q::write_element(self, encoder);
    }

    fn write_key(&self, encoder: &mut Encoder) {
        Q::write_key(self, encoder);
    }
}

impl<K, Q: AsKey<K>> KeyPrefix<K> for Q {
    const IS_TUPLE: bool = <Q as AsKey<K>>::IS_TUPLE;

    fn write_prefix(&self, encoder: &mut Encoder) {
        self.write_key(encoder);
    }
}

macro_rules! unsigned_keys {
    ($($type:ty),*) => {$(
        impl AsKey<$type> for $type {
            fn write_element(&self, encoder: &mut Encoder) {
                encoder.integer(Integer { is_negative: false, magnitude: *self as u128 });
            }
        }

        impl Key for $type {
            fn read_element(decoder: &mut Decoder<'_>) -> Result<Self, Malformed> {
                let Integer { is_negative, magnitude } = decoder.integer()?;
                if is_negative {
                    return Err(Malformed::OutOfRange);
                }
                Self::try_from(magnitude).map_err(|_| Malformed::OutOfRange)
            }
        }
    )*};
}

macro_rules! signed_keys {
    ($($type:ty),*) => {$(
        impl AsKey<$type> for $type {
            fn write_element(&self, encoder: &mut Encoder) {
                encoder.integer(Integer { is_negative: *self < 0, magnitude: self.unsigned_abs() as u128 });
            }
        }

        impl Key for $type {
            fn read_element(decoder: &mut Decoder<'_>) -> Result<Self, Malformed> {
                let Integer { is_negative, magnitude } = decoder.integer()?;
                let number = if is_negative {
                    0_i128.checked_sub_unsigned(magnitude)
                } else {
                    0_i128.checked_add_unsigned(magnitude)
                };
                Self::try_from(number.ok_or(Malformed::OutOfRange)?).map_err(|_| Malformed::OutOfRange)
            }
        }
    )*};
}

unsigned_keys!(u8, u16, u32, u64, u128, usize);
signed_keys!(i8, i16, i32, i64, i128, isize);

impl Key for String {
    fn read_element(decoder: &mut Decoder<'_>) -> Result<Self, Malformed> {
        decoder.string()
    }
}

impl AsKey<String> for String {
    fn write_element(&self, encoder: &mut Encoder) {
        encoder.string(self);
    }
}

impl AsKey<String> for str {
    fn write_element(&self, encoder: &mut Encoder) {
        encoder.string(self);
    }
}

impl Key for Vec<u8> {
    fn read_element(decoder: &mut Decoder<'_>) -> Result<Self, Malformed> {
        decoder.bytes()
    }
}

impl AsKey<Vec<u8>> for Vec<u8> {
    fn write_element(&self, encoder: &mut Encoder) {
        encoder.bytes(self);
    }
}

impl AsKey<Vec<u8>> for [u8] {
    fn write_element(&self, encoder: &mut Encoder) {
        encoder.bytes(self);
    }
}

impl<const N: usize> AsKey<Vec<u8>> for [u8; N] {
    fn write_element(&self, encoder: &mut Encoder) {
        encoder.bytes(self);
    }
}

impl<const N: usize> Key for [u8; N] {
    fn read_element(decoder: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let bytes = decoder.bytes()?;
        let found = bytes.len();
        bytes.try_into().map_err(|_| Malformed::WrongLength { expected: N, found })
    }
}

impl<const N: usize> AsKey<[u8; N]> for [u8; N] {
    fn write_element(&self, encoder: &mut Encoder) {
        encoder.bytes(self);
    }
}

/// Implements the traits for one length of tuple. Each element is given as its index, its type and the type of its form.
macro_rules! tuple_key {
    ($($index:tt $key:ident $form:ident),+) => {
        impl<$($key: Key),+> Key for ($($key,)+) {
            fn read_element(decoder: &mut Decoder<'_>) -> Result<Self, Malformed> {
                decoder.nested(Self::read_key)
            }

            fn read_key(decoder: &mut Decoder<'_>) -> Result<Self, Malformed> {
                Ok(($($key::read_element(decoder)?,)+))
            }
        }

        impl<$($key, $form: AsKey<$key>),+> AsKey<($($key,)+)> for ($($form,)+) {
            const IS_TUPLE: bool = true;

            fn write_element(&self, encoder: &mut Encoder) {
                encoder.nested(|encoder| self.write_key(encoder));
            }

            fn write_key(&self, encoder: &mut Encoder) {
                $(self.$index.write_element(encoder);)+
            }
        }

        tuple_prefixes!([] $($index $key $form),+);
    };
}

/// Moves one element at a time into the brackets, and implements `KeyPrefix` for the elements there while others remain.
macro_rules! tuple_prefixes {
    ([$($taken:tt)*] $last_index:tt $last_key:ident $last_form:ident) => {};
    (
        [$($index:tt $key:ident $form:ident)*]
        $next_index:tt $next_key:ident $next_form:ident,
        $($later_index:tt $later_key:ident $later_form:ident),+
    ) => {
        impl<$($key, $form: AsKey<$key>,)* $next_key, $next_form: AsKey<$next_key>, $($later_key),+>
            KeyPrefix<($($key,)* $next_key, $($later_key),+)> for ($($form,)* $next_form,)
        {
            fn write_prefix(&self, encoder: &mut Encoder) {
                $(self.$index.write_element(encoder);)*
                self.$next_index.write_element(encoder);
            }
        }

        tuple_prefixes!(
            [$($index $key $form)* $next_index $next_key $next_form]
            $($later_index $later_key $later_form),+
        );
    };
}

tuple_key!(0 K0 Q0);
tuple_key!(0 K0 Q0, 1 K1 Q1);
tuple_key!(0 K0 Q0, 1 K1 Q1, 2 K2 Q2);
tuple_key!(0 K0 Q0, 1 K1 Q1, 2 K2 Q2, 3 K3 Q3);
tuple_key!(0 K0 Q0, 1 K1 Q1, 2 K2 Q2, 3 K3 Q3, 4 K4 Q4);
tuple_key!(0 K0 Q0, 1 K1 Q1, 2 K2 Q2, 3 K3 Q3, 4 K4 Q4, 5 K5 Q5);
tuple_key!(0 K0 Q0, 1 K1 Q1, 2 K2 Q2, 3 K3 Q3, 4 K4 Q4, 5 K5 Q5, 6 K6 Q6);
tuple_key!(0 K0 Q0, 1 K1 Q1, 2 K2 Q2, 3 K3 Q3, 4 K4 Q4, 5 K5 Q5, 6 K6 Q6, 7 K7 Q7);
