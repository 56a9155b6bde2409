//! The bytes of leaves, branches and large values: their layout, and how they are read and written.
//!
//! A leaf or branch has a *header* (`header`), the *common prefix* of all its keys, an array of *cell pointers* in key
//! order, and the *cells* in any order (`cell`). The pointers grow from the start of the page, and the cells from its
//! end. The free bytes between them are the *gap*.
//!
//! ```text
//!   | header | common prefix | pointers ->     gap     <- cells |
//! ```
//!
//! A cell of a branch refers to a child, and a cell of a leaf may refer to a large value (`reference`, `span`). Numbers
//! are little endian. In the arena, the gap of a leaf may hold newer values of its entries (`patches`).
//!
//! Worked example: a leaf of bucket 0 with `pod-a` = `1` and `pod-b` = `22`, both live. The common prefix is `pod-`,
//! and the *suffixes* are `a` and `b`:
//!
//! ```text
//!    0  checksum . . . | 01 00 00 00 | generation . . . . . . .     kind 1, bucket 0, level 0
//!   16  02 00 | 04 00 | f3 0f | 00 00                               2 cells, common prefix 4, cells from 4083
//!   24  70 6f 64 2d                                                 "pod-"
//!   28  fa 0f 00 00 00 61 | f3 0f 00 00 00 62                       cells at 4090 and 4083, key prefixes "a", "b"
//! 4083  01 00 | 02 00 | 62 | 32 32                                  suffix 1, value 2: "b" "22"
//! 4090  01 00 | 01 00 | 61 | 31                                     suffix 1, value 1: "a" "1"
//! ```
//!
//! # Concurrent writes
//!
//! The writer may write to the gap and the checksum field of a leaf while other threads read it (`patches`,
//! `extension`). So a [`Page`] has no method that returns all bytes. Its methods read only the slices that `parts` and
//! `patches` give them, whatever their arguments are.

pub(super) mod build;
pub(super) mod cell;
mod checksum;
pub(super) mod edit;
pub(super) mod extension;
pub(super) mod header;
mod lines;
mod numbers;
mod parts;
pub(super) mod patches;
mod reference;
mod search;
pub(super) mod span;
mod validate;

pub(crate) use cell::{Value, ValueWord};
pub(crate) use checksum::Checksum;
use checksum::{CHECKSUM_OFFSET, COVERED_OFFSET};
pub(crate) use header::{HeaderOffset, Shape};
pub(crate) use lines::Lines;
pub(crate) use numbers::{put_u16, put_u32, put_u64, u32_at, u64_at};
pub(crate) use parts::Page;
pub(crate) use patches::NEWEST_EPOCH;
pub(crate) use reference::{ArenaSpan, Child, ExpectedPage, FileSpan, PageRef, Root, Roots, SpanRef};
pub(crate) use validate::{validate, validate_header};
