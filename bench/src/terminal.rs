//! Terminal output.

pub(crate) use measure::{note, print_line};
