//! Text as people and etcd's programs write it: the encodings in which files come, and how Go reads and prints strings, numbers
//! and durations, which people know from etcd's flags and scripts from its output.

mod duration;
mod encoding;
mod number;
mod quote;

pub use duration::{format_duration, parse_duration};
pub use encoding::Encoding;
pub use number::{byte_size, parse_bool, parse_int, parse_uint};
pub use quote::{quote, unquote};
