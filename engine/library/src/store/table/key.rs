//! The types of keys, and the forms in which calls take them.

use std::fmt;

use super::tuple::{Decoder, Encoder, Integer, Malformed};
use super::value::{ValueError, type_path};

/// The type of a [`Table`](crate::Table)'s keys: an integer, a float, `bool`, `char`, `String`, `Vec<u8>`, `[u8; N]`,
/// [`Uuid`], an `Option` of a key type, a tuple of up to eight key types, or a type that implements [`FromTuple`]. Each
/// is also a [`Value`](crate::Value).
///
/// A table's keys are in the order of their type's [`Ord`]. Floats are in that of [`f64::total_cmp`], so `-0.0` and
/// `0.0` are different keys, and a NaN is beyond an infinity.
///
/// Keys are stored in FoundationDB's tuple encoding, after the table's name and a `/`. A key that is no tuple is stored
/// as a tuple of one element. So this Python code makes the store's key for `("mail", 7)` in the table `jobs`:
///
/// ```python
/// b"jobs/" + fdb.tuple.pack(("mail", 7))
/// ```
///
/// `Some(x)` is stored as `x`, or as `(x,)` if `x` is an `Option` too. All integer types have the same encoding, so a
/// table can [change](crate::TransactionTable::record_types) from `u32` to `i64` and keep its entries.
/// Each key has one encoding, which is that of
/// FoundationDB's Python package. Any other is an [`Error::Decode`](crate::Error::Decode). That package writes
/// `u64::MAX` with a byte for its length. Go's package does not, so a table rejects that key from Go.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a type of a table's keys",
    note = "implement `AsKey` and `FromTuple` for a type of your own"
)]
pub trait Key: AsKey<Self> + Sized {
    #[doc(hidden)]
    fn read_element(decoder: &mut Decoder<'_>) -> Result<Self, Malformed>;

    /// The name in the record of a table's types. It must never change. `outer` has the Rust names of the program's
    /// types that contain this one.
    #[doc(hidden)]
    fn recorded_key_name(outer: &[&str]) -> String;

    #[doc(hidden)]
    const IS_NULLABLE: bool = false;
}

/// Makes a struct, an enum or a newtype a [`Key`] and a [`Value`](crate::Value). [`AsKey`] converts it to a tuple, and
/// this trait converts it back. It is stored as that tuple, and has its order.
///
/// ```
/// use graven::{AsKey, FromTuple, TableDefinition, TableRange, ValueError};
///
/// struct Order {
///     customer: String,
///     number: u32,
/// }
///
/// impl AsKey<Order> for Order {
///     type Tuple = (String, u32);
///
///     fn to_tuple(&self) -> impl AsKey<Self::Tuple> {
///         (&self.customer, self.number)
///     }
/// }
///
/// impl FromTuple for Order {
///     fn from_tuple((customer, number): Self::Tuple) -> Result<Order, ValueError> {
///         Ok(Order { customer, number })
///     }
/// }
///
/// const TOTALS: TableDefinition<Order, f64> = TableDefinition::new("totals");
/// # let store = graven::Store::temporary()?;
/// let totals = store.table(TOTALS)?;
/// totals.put(Order { customer: "ada".into(), number: 7 }, 19.5)?;
/// let of_ada = TableRange::of_tuples(TableRange::prefix(("ada",)));
/// assert_eq!(totals.keys(of_ada)?.next().unwrap()?.number, 7);
/// # Ok::<(), graven::Error>(())
/// ```
///
/// A newtype can convert to its field instead of a tuple. An enum can convert to the number of its variant, followed by
/// an `Option` for the fields of each variant:
///
/// ```
/// use graven::{AsKey, FromTuple, ValueError};
///
/// enum Visitor {
///     Guest,
///     User(u64),
/// }
///
/// impl AsKey<Visitor> for Visitor {
///     type Tuple = (u8, Option<u64>);
///
///     fn to_tuple(&self) -> impl AsKey<Self::Tuple> {
///         match self {
///             Visitor::Guest => (0, None),
///             Visitor::User(id) => (1, Some(*id)),
///         }
///     }
/// }
///
/// impl FromTuple for Visitor {
///     fn from_tuple(tuple: Self::Tuple) -> Result<Visitor, ValueError> {
///         match tuple {
///             (0, None) => Ok(Visitor::Guest),
///             (1, Some(id)) => Ok(Visitor::User(id)),
///             _ => Err("no such visitor".into()),
///         }
///     }
/// }
/// ```
///
/// A type may contain itself, but a put fails with [`Error::InvalidArgument`](crate::Error::InvalidArgument) beyond 64
/// levels of nested tuples.
pub trait FromTuple: AsKey<Self, Tuple: Key> + Sized {
    /// The reverse of [`AsKey::to_tuple`]. It should reject each tuple that `to_tuple` never returns. The read then
    /// fails with [`Error::Decode`](crate::Error::Decode).
    fn from_tuple(tuple: Self::Tuple) -> Result<Self, ValueError>;

    /// The name that a table records, together with the type of the tuple. The default is the type's name. Return
    /// the old name if you rename the type.
    fn key_name() -> String {
        type_path::<Self>()
    }
}

/// A form in which calls take a key of the type `K`: the key, a reference to it, `&str` for a `String`, a slice or an
/// array for a `Vec<u8>`, or a tuple of such forms. For example, `("mail", 7)` is a form of `(String, u64)`.
///
/// Implement it together with [`FromTuple`] for a key type of your own.
#[diagnostic::on_unimplemented(message = "`{Self}` is not a form of the key type `{K}`")]
pub trait AsKey<K> {
    /// The key type as which `K` is stored, usually a tuple. All forms of `K` must be stored as the same type.
    type Tuple;

    /// The key in any form of that type.
    fn to_tuple(&self) -> impl AsKey<Self::Tuple>;

    #[doc(hidden)]
    fn write_element(&self, encoder: &mut Encoder) {
        self.to_tuple().write_element(encoder);
    }
}

/// A key of the type `K` in any [form](AsKey), or a tuple of its first elements. For example, `("mail",)` and
/// `("mail", 7)` are prefixes of `(String, u64)`. See [`TableRange`](crate::TableRange) for the keys that they select.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is neither a form of the key type `{K}` nor a tuple of its first elements",
    note = "a tuple of one element has a comma: `(element,)`",
    note = "for the first elements of a key type of your own, use `TableRange::of_tuples`"
)]
pub trait KeyPrefix<K> {
    #[doc(hidden)]
    fn write_prefix(&self, encoder: &mut Encoder);
}

/// The encoding of a key, or of its first elements.
pub(super) fn encode<K>(key: &impl KeyPrefix<K>) -> Encoder {
    let mut encoder = Encoder::default();
    key.write_prefix(&mut encoder);
    encoder
}

pub(super) fn decode<K: Key>(bytes: &[u8]) -> Result<K, Malformed> {
    let mut decoder = Decoder::new(bytes);
    let key = K::read_element(&mut decoder)?;
    decoder.finish()?;
    Ok(key)
}

/// The items of an [`AsKey`] that writes its element itself, and so needs no conversion.
macro_rules! stored_as {
    ($key:ty) => {
        type Tuple = $key;

        fn to_tuple(&self) -> impl AsKey<Self::Tuple> {
            self
        }
    };
}

impl<K, Q: AsKey<K> + ?Sized> AsKey<K> for &Q {
    type Tuple = Q::Tuple;

    fn to_tuple(&self) -> impl AsKey<Self::Tuple> {
        Q::to_tuple(self)
    }

    fn write_element(&self, encoder: &mut Encoder) {
        Q::write_element(self, encoder);
    }
}

impl<K, Q: AsKey<K>> KeyPrefix<K> for Q {
    fn write_prefix(&self, encoder: &mut Encoder) {
        self.write_element(encoder);
    }
}

// A blanket implementation of `AsKey` would overlap with that for references, so a program writes that one too.
#[diagnostic::do_not_recommend]
impl<K: FromTuple> Key for K {
    const IS_NULLABLE: bool = K::Tuple::IS_NULLABLE;

    fn read_element(decoder: &mut Decoder<'_>) -> Result<Self, Malformed> {
        K::from_tuple(K::Tuple::read_element(decoder)?).map_err(Malformed::Rejected)
    }

    fn recorded_key_name(outer: &[&str]) -> String {
        let this = std::any::type_name::<K>();
        if outer.contains(&this) {
            return K::key_name();
        }
        format!("{} as {}", K::key_name(), K::Tuple::recorded_key_name(&[outer, &[this]].concat()))
    }
}

/// Implements [`AsKey`] for a form that is one element.
macro_rules! element_form {
    ($(const $length:ident,)? $form:ty => $key:ty, |$this:ident, $encoder:ident| $write:expr) => {
        impl$(<const $length: usize>)? AsKey<$key> for $form {
            stored_as!($key);

            fn write_element(&self, $encoder: &mut Encoder) {
                let $this = self;
                $write;
            }
        }
    };
}

/// Implements [`Key`] for a type that is one element.
macro_rules! element_key {
    ($key:ty, $name:expr, |$decoder:ident| $read:expr) => {
        impl Key for $key {
            fn read_element($decoder: &mut Decoder<'_>) -> Result<Self, Malformed> {
                $read
            }

            fn recorded_key_name(_: &[&str]) -> String {
                $name.to_owned()
            }
        }
    };
}

macro_rules! unsigned_keys {
    ($($type:ty),*) => {$(
        element_form!($type => $type, |number, encoder| {
            encoder.integer(Integer { is_negative: false, magnitude: *number as u128 })
        });
        element_key!($type, stringify!($type), |decoder| {
            let Integer { is_negative, magnitude } = decoder.integer()?;
            if is_negative {
                return Err(Malformed::OutOfRange);
            }
            Self::try_from(magnitude).map_err(|_| Malformed::OutOfRange)
        });
    )*};
}

macro_rules! signed_keys {
    ($($type:ty),*) => {$(
        element_form!($type => $type, |number, encoder| {
            encoder.integer(Integer { is_negative: *number < 0, magnitude: number.unsigned_abs() as u128 })
        });
        element_key!($type, stringify!($type), |decoder| {
            let Integer { is_negative, magnitude } = decoder.integer()?;
            let number = if is_negative {
                0_i128.checked_sub_unsigned(magnitude)
            } else {
                0_i128.checked_add_unsigned(magnitude)
            };
            Self::try_from(number.ok_or(Malformed::OutOfRange)?).map_err(|_| Malformed::OutOfRange)
        });
    )*};
}

unsigned_keys!(u8, u16, u32, u64, u128, usize);
signed_keys!(i8, i16, i32, i64, i128, isize);

element_key!(bool, "bool", |decoder| decoder.bool());
element_key!(f32, "f32", |decoder| decoder.float());
element_key!(f64, "f64", |decoder| decoder.double());
element_key!(Uuid, "Uuid", |decoder| decoder.uuid().map(Uuid));
element_key!(String, "String", |decoder| decoder.string());
element_key!(Vec<u8>, "Vec<u8>", |decoder| decoder.bytes());
element_key!((), "()", |decoder| decoder.tuple(|_| Ok(())));

element_form!(bool => bool, |value, encoder| encoder.bool(*value));
element_form!(f32 => f32, |number, encoder| encoder.float(*number));
element_form!(f64 => f64, |number, encoder| encoder.double(*number));
element_form!(Uuid => Uuid, |uuid, encoder| encoder.uuid(uuid.0));
element_form!(String => String, |string, encoder| encoder.string(string));
element_form!(str => String, |string, encoder| encoder.string(string));
element_form!(Vec<u8> => Vec<u8>, |bytes, encoder| encoder.bytes(bytes));
element_form!([u8] => Vec<u8>, |bytes, encoder| encoder.bytes(bytes));
element_form!(const N, [u8; N] => Vec<u8>, |bytes, encoder| encoder.bytes(bytes));
element_form!(const N, [u8; N] => [u8; N], |bytes, encoder| encoder.bytes(bytes));
element_form!(() => (), |_unit, encoder| encoder.tuple(|_| ()));

impl<const N: usize> Key for [u8; N] {
    fn read_element(decoder: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let bytes = decoder.bytes()?;
        let found = bytes.len();
        bytes.try_into().map_err(|_| Malformed::WrongLength { expected: N, found })
    }

    fn recorded_key_name(_: &[&str]) -> String {
        format!("[u8; {N}]")
    }
}

// The encoding has no type for it. The order of UTF-8 is that of `char`.
impl AsKey<char> for char {
    type Tuple = String;

    fn to_tuple(&self) -> impl AsKey<Self::Tuple> {
        self.to_string()
    }
}

impl FromTuple for char {
    fn from_tuple(string: String) -> Result<char, ValueError> {
        Ok(string.parse()?)
    }

    fn key_name() -> String {
        "char".to_owned()
    }
}

impl<K: Key> Key for Option<K> {
    const IS_NULLABLE: bool = true;

    fn read_element(decoder: &mut Decoder<'_>) -> Result<Self, Malformed> {
        if decoder.null() {
            return Ok(None);
        }
        let key = if K::IS_NULLABLE { decoder.tuple(K::read_element) } else { K::read_element(decoder) };
        key.map(Some)
    }

    fn recorded_key_name(outer: &[&str]) -> String {
        format!("Option<{}>", K::recorded_key_name(outer))
    }
}

// With the options of other forms too, a plain `None` would need a type annotation.
impl<K: Key> AsKey<Option<K>> for Option<K> {
    stored_as!(Option<K>);

    fn write_element(&self, encoder: &mut Encoder) {
        let Some(key) = self else { return encoder.null() };
        encoder.not_null();
        if K::IS_NULLABLE {
            // Otherwise `Some(None)` would have the bytes of `None`.
            encoder.tuple(|encoder| K::write_element(key, encoder));
        } else {
            K::write_element(key, encoder);
        }
    }
}

/// Joins the elements as in Rust's source.
pub(super) fn tuple_text(elements: &[String]) -> String {
    match elements {
        [only] => format!("({only},)"),
        _ => format!("({})", elements.join(", ")),
    }
}

/// Implements the traits for one length of tuple. Each element is given as its index, its type and the type of its form.
macro_rules! tuple_key {
    ($($index:tt $key:ident $form:ident),+) => {
        impl<$($key: Key),+> Key for ($($key,)+) {
            fn read_element(decoder: &mut Decoder<'_>) -> Result<Self, Malformed> {
                decoder.tuple(|decoder| Ok(($($key::read_element(decoder)?,)+)))
            }

            fn recorded_key_name(outer: &[&str]) -> String {
                tuple_text(&[$($key::recorded_key_name(outer)),+])
            }
        }

        impl<$($key, $form: AsKey<$key>),+> AsKey<($($key,)+)> for ($($form,)+) {
            stored_as!(($($key,)+));

            fn write_element(&self, encoder: &mut Encoder) {
                encoder.tuple(|encoder| {
                    $(self.$index.write_element(encoder);)+
                });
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
                encoder.tuple(|encoder| {
                    $(self.$index.write_element(encoder);)*
                    self.$next_index.write_element(encoder);
                });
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

/// The bytes of a UUID, which a key stores as FoundationDB's type for UUIDs.
///
/// With the crate `uuid`, convert with `graven::Uuid(id.into_bytes())` and `uuid::Uuid::from_bytes(key.0)`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Uuid(pub [u8; 16]);

/// The usual form, with hyphens.
impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, byte) in self.0.iter().enumerate() {
            let separator = if matches!(index, 4 | 6 | 8 | 10) { "-" } else { "" };
            write!(f, "{separator}{byte:02x}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
