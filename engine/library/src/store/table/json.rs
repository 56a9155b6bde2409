//! Values that serde stores as JSON.

use std::borrow::Cow;

use serde::de::DeserializeOwned;
use serde::ser::{self, Error as _, Serialize};

use super::value::{AsValue, Value, ValueError};

/// A [`Value`] that is stored as JSON. A put takes `&T` too. It needs the feature `serde`.
///
/// A put decodes its own JSON, and fails with [`Error::InvalidArgument`](crate::Error::InvalidArgument) if the value
/// cannot be read back, as with a NaN, an infinity, `Some(None)`, or more than 127 levels of nesting.
///
/// ```
/// use graven::{Json, TableDefinition};
///
/// const LANGUAGES: TableDefinition<String, Json<Vec<String>>> = TableDefinition::new("languages");
/// # let store = graven::Store::temporary()?;
/// let languages = store.table(LANGUAGES)?;
/// let spoken = vec!["English".to_owned(), "French".to_owned()];
/// languages.put("ada", &spoken)?;
/// assert_eq!(languages.get("ada")?, Some(Json(spoken)));
/// # Ok::<(), graven::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Json<T>(pub T);

impl<T: Serialize + DeserializeOwned> Value for Json<T> {
    fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        encode(&self.0).map(Cow::Owned)
    }

    fn decode(bytes: &[u8]) -> Result<Json<T>, ValueError> {
        Ok(Json(serde_json::from_slice(bytes)?))
    }
}

impl<T: Serialize + DeserializeOwned> AsValue<Json<T>> for &T {
    fn encode_value(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        encode::<T>(self).map(Cow::Owned)
    }
}

fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, ValueError> {
    let bytes = serde_json::to_vec(value)?;
    let nulls = Nulls::within_some(value)?;
    let decoded: T =
        serde_json::from_slice(&bytes).map_err(|cause| format!("its JSON cannot be read back: {cause}"))?;
    // A type may have its own way to tell them apart, such as a missing field for `None`.
    if nulls > 0 && Nulls::within_some(&decoded)? < nulls {
        return Err("it has a `Some` whose JSON is null, and would be read back as `None`".into());
    }
    Ok(bytes)
}

/// Visits a value, and finds the parts other than `None` and `()` that JSON writes as `null`.
#[derive(Default)]
struct Nulls {
    /// The `Some`s directly around the next value.
    open: usize,
    found: usize,
}

type Visited<T = ()> = Result<T, serde_json::Error>;

impl Nulls {
    /// The number of `Some`s that are written as `null`. Fails for a float that is.
    fn within_some(value: &impl Serialize) -> Visited<usize> {
        let mut nulls = Nulls::default();
        value.serialize(&mut nulls)?;
        Ok(nulls.found)
    }

    fn not_null(&mut self) -> &mut Nulls {
        self.open = 0;
        self
    }
}

/// Methods of a serializer for values that are never `null`.
macro_rules! not_null {
    ($result:ty, $convert:expr; $($method:ident($($parameter:ty),*)),*) => {$(
        fn $method(self, $(_: $parameter),*) -> Visited<$result> {
            Ok($convert(self.not_null()))
        }
    )*};
}

impl ser::Serializer for &mut Nulls {
    type Ok = ();
    type Error = serde_json::Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    not_null!((), |_| ();
        serialize_bool(bool), serialize_char(char), serialize_str(&str), serialize_bytes(&[u8]),
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128),
        serialize_unit_variant(&'static str, u32, &'static str)
    );
    not_null!(Self, std::convert::identity;
        serialize_seq(Option<usize>), serialize_map(Option<usize>), serialize_tuple(usize),
        serialize_struct(&'static str, usize), serialize_tuple_struct(&'static str, usize),
        serialize_struct_variant(&'static str, u32, &'static str, usize),
        serialize_tuple_variant(&'static str, u32, &'static str, usize)
    );

    fn serialize_f32(self, number: f32) -> Visited {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Visited {
        self.not_null();
        if number.is_finite() {
            Ok(())
        } else {
            Err(serde_json::Error::custom(format!("JSON has no {number}")))
        }
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Visited {
        self.open += 1;
        value.serialize(self)
    }

    fn serialize_none(self) -> Visited {
        self.found += std::mem::take(&mut self.open);
        Ok(())
    }

    fn serialize_unit(self) -> Visited {
        self.serialize_none()
    }

    fn serialize_unit_struct(self, _: &'static str) -> Visited {
        self.serialize_none()
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Visited {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> Visited {
        value.serialize(self.not_null())
    }
}

/// The traits for the parts of a compound value. Each method is given with the parameters before the part.
macro_rules! visit_parts {
    ($($trait:ident: $($method:ident($($parameter:ty)?)),+;)*) => {$(
        impl ser::$trait for &mut Nulls {
            type Ok = ();
            type Error = serde_json::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $parameter,)? part: &T) -> Visited {
                part.serialize(&mut **self)
            })+

            fn end(self) -> Visited {
                Ok(())
            }
        }
    )*};
}

visit_parts! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key(), serialize_value();
    SerializeStruct: serialize_field(&'static str);
    SerializeStructVariant: serialize_field(&'static str);
}
