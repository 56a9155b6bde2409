"""Plants changes in two small crates, and checks that the comparison reports exactly the incompatible ones.

usage: python3 -B tests/rules/api/test_listing.py
"""

import subprocess
import tempfile
import unittest
from pathlib import Path

import listing
from items import Crate, Workspace

Replacements = list[tuple[str, str]]

LOW = """
mod private {
    #[derive(Clone)] pub struct Options { pub size: u32 }
    pub struct Id(pub u64);
    #[doc(hidden)] pub fn internal() {}
    pub enum Mode { Fast, Safe { level: u8 } }
    #[non_exhaustive] pub enum Error { Full, Closed }
    #[non_exhaustive] pub struct Status { pub term: u64 }
}
pub use private::*;
pub use private::internal as renamed;
pub struct Log { bytes: Vec<u8> }
impl Log {
    pub const LIMIT: usize = 1;
    pub fn open(options: &Options) -> Result<Log> { loop {} }
    #[doc(hidden)] pub fn for_sibling(&self) {}
    pub const fn len(&self) -> usize { 0 }
    pub fn sync(&mut self) {}
    pub fn last<'a>(&'a mut self, default: &'a u8) -> &'a u8 { default }
    pub fn each<'a, F: Fn(&'a u8) + Send>(&'a self, visit: F) -> std::io::Result<()> { loop {} }
}
impl Iterator for Log { type Item = u8; fn next(&mut self) -> Option<u8> { None } }
pub type Result<T> = std::result::Result<T, Error>;
pub trait Sink { fn write(&self, id: Id); fn flush(&self) {} fn reset(&mut self) {} }
pub const MAX: u32 = 1;
#[doc(hidden)] #[deprecated] pub type Settings = Options;
"""
HIGH = """
pub mod log { pub use low::*; }
pub use low::Log as Journal;
pub struct Member;
impl From<Member> for u8 { fn from(_: Member) -> u8 { 0 } }
pub fn start(options: low::Options) -> Member { Member }
#[cfg(feature = "server")] pub fn serve() {}
"""

# A text of the sources, its replacement, and a part of the message.
INCOMPATIBLE = [
    ("pub const MAX: u32 = 1;", "", "high::log::MAX: missing"),
    ("#[doc(hidden)] #[deprecated] pub type Settings = Options;", "", "low::Settings: missing"),
    ("pub type Settings = Options;", "pub struct Settings { pub size: u32 }", "low::Settings: lost `= low::Options`"),
    ("pub use low::Log as Journal;", "pub struct Journal;", "high::Journal: lost `= low::Log`"),
    ("pub fn serve() {}", "fn serve() {}", "high::serve: missing"),
    ("MAX: u32", "MAX: u64", "lost `const: u32`"),
    ("LIMIT: usize", "LIMIT: u8", "lost `const LIMIT: usize`"),
    ("options: &Options", "options: Options", "lost `fn open(&low::Options)"),
    ("options: low::Options", "options: low::Status", "high::start: lost"),
    ("Result<T, Error>", "Result<T, Mode>", "lost `fn open("),
    ("+ Send", "+ Send + Sync", "lost `fn each<"),
    ("fn len(&self)", "fn len(&mut self)", "lost `fn len(&self)"),
    ("fn reset(&mut self)", "fn reset(&self)", "lost `fn reset(&mut self)`"),
    ("pub const fn len", "pub fn len", "lost `const fn len`"),
    ("pub size: u32", "pub size: u64", "lost `field size: u32`"),
    ("pub size: u32", "pub size: u32, pub more: u8", "lost `literal Self { size }`"),
    ("pub size: u32", "pub size: u32, private: u8", "lost `literal Self { size }`"),
    ("pub struct Options", "#[non_exhaustive] pub struct Options", "lost `literal Self { size }`"),
    ("pub struct Id(pub u64);", "pub struct Key(pub u64); pub type Id = Key;", "low::Id: lost `fn(u64) -> low::Id`"),
    ("Fast,", "Fast, Slow,", "lost `exhaustive: Fast, Safe`"),
    ("pub enum Mode", "#[non_exhaustive] pub enum Mode", "lost `exhaustive: Fast, Safe`"),
    ("level: u8", "level: u8, more: u8", "lost `literal Safe { level }`"),
    ("Full, Closed", "Full", "lost `literal Closed`"),
    ("fn flush(&self) {}", "fn flush(&self);", "new `required flush`"),
    ("fn flush(&self) {}", "fn flush(&self) {} fn close(&self);", "new `required close`"),
    ("fn flush(&self) {}", "fn flush(&self) {} fn any<T>(&self) {}", "lost `dyn compatible`"),
    ("pub trait Sink", "pub trait Sink: Send", "lost `supertraits: none`"),
    ("#[derive(Clone)]", "", "low::Options: lost `impl Clone`"),
    ("bytes: Vec<u8>", "bytes: std::rc::Rc<u8>", "low::Log: lost `impl Send`"),
    ("Item = u8; fn next(&mut self) -> Option<u8>", "Item = i8; fn next(&mut self) -> Option<i8>", "has Item = u8`"),
    ("impl From<Member> for u8 { fn from(_: Member) -> u8 { 0 } }", "", "lost `impl From<high::Member> for u8`"),
]

COMPATIBLE: list[Replacements] = [
    [],
    [("private", "moved")],
    [("fn sync(&mut self)", "fn sync(&self)"), ("&'a mut self", "&'a self")],
    [("#[doc(hidden)] pub fn for_sibling(&self) {}", ""), ("#[doc(hidden)] pub fn internal() {}", ""),
     ("pub use private::internal as renamed;", "")],
    [("pub const MAX", "pub fn added() {} pub const MAX"), ("bytes: Vec<u8>", "bytes: Vec<u8>, more: u8")],
    [("Full, Closed", "Full, Closed, Busy"), ("pub term: u64", "pub term: u64, pub index: u64")],
    [("fn write(&self, id: Id);", "fn write(&self, key: Id) {} fn close(&self) {}")],
    [("pub struct Options { pub size: u32 }", "pub struct Config { pub size: u32 } pub type Options = Config;")],
    [("pub struct Log", "pub type Log = Wal; pub struct Wal"), ("for Log", "for Wal")],
    [("-> Result<Log>", "-> std::result::Result<Self, Error>"), ("std::io::Result<()>", "std::result::Result<(), std::io::Error>")],
    [("<'a, F: Fn(&'a u8) + Send>(&'a self, visit: F) -> std::io::Result<()>",
      "<'b, G: Send>(&'b self, visit: G) -> std::io::Result<()> where G: Fn(&'b u8)")],
    # A type moves to the other crate.
    [("pub struct Member;", "pub use low::Member;"),
     ("impl From<Member> for u8 { fn from(_: Member) -> u8 { 0 } }", ""),
     ("pub const MAX", "pub struct Member; impl From<Member> for u8 { fn from(_: Member) -> u8 { 0 } } pub const MAX")],
]


def edited(source: str, replacements: Replacements) -> str:
    for old, new in replacements:
        source = source.replace(old, new)
    return source


def documented(cases: list[Replacements]) -> Workspace:
    """Each case is a module of both crates, because one large run of rustdoc is much faster than many small ones."""
    sources = {"low": "", "high": ""}
    for number, replacements in enumerate(cases):
        assert all(old in LOW + HIGH for old, _ in replacements), replacements
        high = edited(HIGH, replacements).replace("low::", f"low::case{number}::")
        sources["low"] += f"pub mod case{number} {{ {edited(LOW, replacements)} }}"
        sources["high"] += f"pub mod case{number} {{ {high} }}"
    with tempfile.TemporaryDirectory() as scratch:
        def run(program: str | Path, name: str, *flags: str) -> None:
            command = [program, "-", f"--crate-name={name}", "--crate-type=lib", "--edition=2024", "--cap-lints=allow"]
            subprocess.run([*command, f"--out-dir={scratch}", *flags], input=sources[name], text=True, check=True)

        rustdoc = Path(__file__).resolve().with_name("rustdoc")
        run("rustc", "low", "--emit=metadata")
        run(rustdoc, "low")
        run(rustdoc, "high", f"--extern=low={scratch}/liblow.rmeta", '--cfg=feature="server"')
        return Workspace(Crate.read(Path(scratch, f"{name}.json")) for name in sources)


class Comparison(unittest.TestCase):
    released: listing.Listing
    messages: list[str]

    @classmethod
    def setUpClass(cls) -> None:
        cases = [[(old, new)] for old, new, _ in INCOMPATIBLE] + COMPATIBLE
        cls.released = listing.describe(documented([[] for _ in cases]))
        cls.messages = listing.breaks(cls.released, documented(cases))

    def report(self, number: int) -> str:
        module = f"::case{number}::"
        return "\n".join(message.replace(module, "::") for message in self.messages if module in message)

    def test_a_listing_is_read_as_it_was_written(self) -> None:
        self.assertEqual(listing.parse(listing.as_text(self.released)), self.released)

    def test_incompatible_changes_are_reported(self) -> None:
        for number, (old, new, message) in enumerate(INCOMPATIBLE):
            with self.subTest(old=old, new=new):
                self.assertIn(message, self.report(number))

    def test_compatible_changes_pass(self) -> None:
        for number, replacements in enumerate(COMPATIBLE, len(INCOMPATIBLE)):
            with self.subTest(replacements=replacements):
                self.assertEqual(self.report(number), "")


if __name__ == "__main__":
    unittest.main()
