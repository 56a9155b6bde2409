//! Text formats: file encodings, and Go's syntax for strings, numbers and durations, which etcd's flags and output use.

#[rustfmt::skip]
mod deprecated;
mod duration;
mod encoding;
mod number;
mod quote;

pub use duration::{format_duration, parse_duration};
pub use encoding::Encoding;
pub use number::{byte_size, parse_bool, parse_int, parse_uint};
pub use quote::{quote, unquote};
