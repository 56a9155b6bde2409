//! Tests of the bbolt reader and writer.

mod corruption;
mod round_trip;
mod support;
