//! The WAL's durable write method as a command-line value.

use clap::ValueEnum;
use clap::builder::PossibleValue;
use wal::Method;

/// A [`Method`] that clap parses by the WAL's own name for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalMethod(Method);

impl From<Method> for WalMethod {
    fn from(method: Method) -> WalMethod {
        WalMethod(method)
    }
}

impl WalMethod {
    /// The name on the command line.
    pub fn name(self) -> String {
        self.0.name().to_owned()
    }

    /// The method to pass to the WAL.
    pub fn method(self) -> Method {
        self.0
    }
}

impl ValueEnum for WalMethod {
    fn value_variants<'a>() -> &'a [WalMethod] {
        const ALL: [WalMethod; Method::NAMES.len()] = {
            let mut all = [WalMethod(Method::Auto); Method::NAMES.len()];
            let mut at = 0;
            while at < all.len() {
                all[at] = WalMethod(Method::NAMES[at].1);
                at += 1;
            }
            all
        };
        &ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let help = match self.0 {
            Method::Auto => "The log's own choice",
            Method::Ring => "io_uring, one O_DIRECT write with DSYNC",
            Method::DirectDsync => "O_DIRECT and RWF_DSYNC",
            Method::Dsync => "RWF_DSYNC through the page cache",
            Method::Fdatasync => "write, then fdatasync",
        };
        Some(PossibleValue::new(self.0.name()).help(help))
    }
}
