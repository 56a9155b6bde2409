//! Declarative macros that implement what prost's derive macros do, so that a build needs no `prost-derive` and `syn`.
//!
//! `tests/macros.rs` compares the two.

use std::fmt;

use prost::DecodeError;

/// Implements [`prost::Message`] for a struct that implements `Default`. The fields are encoded in the given order, which
/// should be that of their numbers.
///
/// A field is written `NUMBER => name: KIND`, with one of these kinds. `T` is a module of `prost::encoding`, such as
/// `int64`; an enumeration is an `int32`.
///
/// | kind | Rust type |
/// |---|---|
/// | `T` | the scalar, which is not encoded if it is zero or empty |
/// | `optional message` | `Option` |
/// | `repeated T`, `packed T` | `Vec` |
/// | `map T T` | `HashMap` |
/// | `oneof(Enum)`, with the numbers `1 \| 2` | `Option<Enum>` |
#[macro_export]
macro_rules! message {
    ($name:ident { $($($tag:literal)|+ => $field:ident: $($kind:ident)+ $(($oneof:path))?),* $(,)? }) => {
        #[allow(unused_variables, reason = "a message may have no fields")]
        impl ::prost::Message for $name {
            fn encode_raw(&self, buf: &mut impl ::prost::bytes::BufMut) {
                $($crate::field!(encode [$($kind)+] $($tag)|+, self.$field, buf);)*
            }

            fn merge_field(
                &mut self,
                tag: u32,
                wire_type: ::prost::encoding::WireType,
                buf: &mut impl ::prost::bytes::Buf,
                ctx: ::prost::encoding::DecodeContext,
            ) -> ::core::result::Result<(), ::prost::DecodeError> {
                match tag {
                    $($($tag)|+ => $crate::name_field_in_error(
                        $crate::field!(merge [$($kind)+ $(($oneof))?] tag, self.$field, wire_type, buf, ctx),
                        stringify!($name),
                        stringify!($field),
                    ),)*
                    _ => ::prost::encoding::skip_field(wire_type, tag, buf, ctx),
                }
            }

            #[inline]
            fn encoded_len(&self) -> usize {
                0 $(+ $crate::field!(len [$($kind)+] $($tag)|+, self.$field))*
            }

            #[inline]
            fn clear(&mut self) {
                $($crate::field!(clear [$($kind)+] self.$field);)*
            }
        }
    };
}

/// One operation on one field of a [`message!`].
#[macro_export]
macro_rules! field {
    (encode [oneof] $($tag:literal)|+, $value:expr, $buf:ident) => {
        if let Some(variant) = &$value {
            variant.encode($buf);
        }
    };
    (encode [optional message] $tag:literal, $value:expr, $buf:ident) => {
        if let Some(message) = &$value {
            ::prost::encoding::message::encode($tag, message, $buf);
        }
    };
    (encode [repeated $kind:ident] $tag:literal, $value:expr, $buf:ident) => {
        ::prost::encoding::$kind::encode_repeated($tag, &$value, $buf)
    };
    (encode [packed $kind:ident] $tag:literal, $value:expr, $buf:ident) => {
        ::prost::encoding::$kind::encode_packed($tag, &$value, $buf)
    };
    (encode [map $key:ident $kind:ident] $tag:literal, $value:expr, $buf:ident) => {{
        use ::prost::encoding::{hash_map, $key as key, $kind as value};
        hash_map::encode(key::encode, key::encoded_len, value::encode, value::encoded_len, $tag, &$value, $buf)
    }};
    (encode [$kind:ident] $tag:literal, $value:expr, $buf:ident) => {
        if $crate::field!(is_set [$kind] $value) {
            ::prost::encoding::$kind::encode($tag, &$value, $buf);
        }
    };

    (merge [oneof($oneof:path)] $tag:ident, $value:expr, $wire_type:ident, $buf:ident, $ctx:ident) => {
        <$oneof>::merge(&mut $value, $tag, $wire_type, $buf, $ctx)
    };
    (merge [optional message] $tag:ident, $value:expr, $wire_type:ident, $buf:ident, $ctx:ident) => {
        ::prost::encoding::message::merge($wire_type, $value.get_or_insert_default(), $buf, $ctx)
    };
    (merge [map $key:ident $kind:ident] $tag:ident, $value:expr, $wire_type:ident, $buf:ident, $ctx:ident) => {{
        use ::prost::encoding::{hash_map, $key as key, $kind as value};
        ::prost::encoding::check_wire_type(::prost::encoding::WireType::LengthDelimited, $wire_type)
            .and_then(|()| hash_map::merge(key::merge, value::merge, &mut $value, $buf, $ctx))
    }};
    // A decoder accepts a list both packed and not.
    (merge [$list:ident $kind:ident] $tag:ident, $value:expr, $wire_type:ident, $buf:ident, $ctx:ident) => {
        ::prost::encoding::$kind::merge_repeated($wire_type, &mut $value, $buf, $ctx)
    };
    (merge [$kind:ident] $tag:ident, $value:expr, $wire_type:ident, $buf:ident, $ctx:ident) => {
        ::prost::encoding::$kind::merge($wire_type, &mut $value, $buf, $ctx)
    };

    (len [oneof] $($tag:literal)|+, $value:expr) => {
        if let Some(variant) = &$value { variant.encoded_len() } else { 0 }
    };
    (len [optional message] $tag:literal, $value:expr) => {
        if let Some(message) = &$value { ::prost::encoding::message::encoded_len($tag, message) } else { 0 }
    };
    (len [repeated $kind:ident] $tag:literal, $value:expr) => {
        ::prost::encoding::$kind::encoded_len_repeated($tag, &$value)
    };
    (len [packed $kind:ident] $tag:literal, $value:expr) => {
        ::prost::encoding::$kind::encoded_len_packed($tag, &$value)
    };
    (len [map $key:ident $kind:ident] $tag:literal, $value:expr) => {{
        use ::prost::encoding::{hash_map, $key as key, $kind as value};
        hash_map::encoded_len(key::encoded_len, value::encoded_len, $tag, &$value)
    }};
    (len [$kind:ident] $tag:literal, $value:expr) => {
        if $crate::field!(is_set [$kind] $value) { ::prost::encoding::$kind::encoded_len($tag, &$value) } else { 0 }
    };

    (is_set [bool] $value:expr) => { $value };
    (is_set [bytes] $value:expr) => { !$value.is_empty() };
    (is_set [string] $value:expr) => { !$value.is_empty() };
    (is_set [$number:ident] $value:expr) => { $value != 0 };

    // Containers keep their capacity.
    (clear [bytes] $value:expr) => { $value.clear() };
    (clear [string] $value:expr) => { $value.clear() };
    (clear [optional message] $value:expr) => { $value = None };
    (clear [$kind:ident] $value:expr) => { $value = Default::default() };
    (clear [$($container:ident)+] $value:expr) => { $value.clear() };
}

/// Adds the field to the path that a decoding error shows.
#[inline]
pub fn name_field_in_error(
    result: Result<(), DecodeError>,
    message: &'static str,
    field: &'static str,
) -> Result<(), DecodeError> {
    result.map_err(|mut error| {
        error.push(message, field);
        error
    })
}

/// Implements the methods of the enum of a `oneof`. A variant is written `NUMBER => Name: T`, as in [`message!`].
macro_rules! oneof {
    ($name:ident { $($tag:literal => $variant:ident: $kind:ident),+ }) => {
        impl $name {
            /// Encodes the message to a buffer.
            pub fn encode(&self, buf: &mut impl ::prost::bytes::BufMut) {
                match self {
                    $(Self::$variant(value) => ::prost::encoding::$kind::encode($tag, value, buf),)+
                }
            }

            /// Decodes the variant with this tag from a buffer, and merges it into `field`.
            ///
            /// # Panics
            /// If no variant has the tag.
            pub fn merge(
                field: &mut Option<$name>,
                tag: u32,
                wire_type: ::prost::encoding::WireType,
                buf: &mut impl ::prost::bytes::Buf,
                ctx: ::prost::encoding::DecodeContext,
            ) -> ::core::result::Result<(), ::prost::DecodeError> {
                match tag {
                    $($tag => {
                        if let Some(Self::$variant(value)) = field {
                            return ::prost::encoding::$kind::merge(wire_type, value, buf, ctx);
                        }
                        let mut value = Default::default();
                        ::prost::encoding::$kind::merge(wire_type, &mut value, buf, ctx)?;
                        *field = Some(Self::$variant(value));
                        Ok(())
                    })+
                    _ => unreachable!(concat!("invalid ", stringify!($name), " tag: {}"), tag),
                }
            }

            /// Returns the encoded length of the message without a length delimiter.
            #[inline]
            pub fn encoded_len(&self) -> usize {
                match self {
                    $(Self::$variant(value) => ::prost::encoding::$kind::encoded_len($tag, value),)+
                }
            }
        }
    };
}

/// Implements the conversions between an enumeration and `i32`. The first variant is the default.
macro_rules! enumeration {
    ($name:ident { $first_number:literal => $first:ident $(, $number:literal => $variant:ident)* }) => {
        impl Default for $name {
            fn default() -> $name {
                $name::$first
            }
        }

        impl From<$name> for i32 {
            fn from(value: $name) -> i32 {
                value as i32
            }
        }

        impl TryFrom<i32> for $name {
            type Error = ::prost::UnknownEnumValue;

            fn try_from(value: i32) -> ::core::result::Result<$name, ::prost::UnknownEnumValue> {
                match value {
                    $first_number => Ok($name::$first),
                    $($number => Ok($name::$variant),)*
                    _ => Err(::prost::UnknownEnumValue(value)),
                }
            }
        }

    };
}

/// Implements the typed getter of a field that holds an enumeration as `i32`.
macro_rules! getter {
    ($name:ident { $field:ident: $enumeration:path }) => {
        impl $name {
            /// The value of the field, or the default if its number is unknown.
            pub fn $field(&self) -> $enumeration {
                self.$field.try_into().unwrap_or_default()
            }
        }
    };
}

/// Implements `Debug` for a message with enumerations, which it shows by name. They are written `field as (Enum)`, and
/// lists of them `field as [Enum]`.
macro_rules! debug {
    ($name:ident { $($field:ident $(as $enumeration:tt)?),+ }) => {
        impl ::core::fmt::Debug for $name {
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                f.debug_struct(stringify!($name))
                    $(.field(stringify!($field), &debug!(self.$field $(, $enumeration)?)))+
                    .finish()
            }
        }
    };
    ($value:expr) => { $value };
    ($value:expr, ($enumeration:path)) => { crate::macros::by_name::<$enumeration>($value) };
    ($value:expr, [$enumeration:path]) => {
        $value.iter().copied().map(crate::macros::by_name::<$enumeration>).collect::<Vec<_>>()
    };
}

/// Shows the name of the variant, or the number if it is unknown.
pub(crate) fn by_name<E: TryFrom<i32> + fmt::Debug>(number: i32) -> impl fmt::Debug {
    fmt::from_fn(move |f| match E::try_from(number) {
        Ok(variant) => variant.fmt(f),
        Err(_) => fmt::Debug::fmt(&number, f),
    })
}
