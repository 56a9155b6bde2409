//! etcd's exit codes and the error text that goes to stderr.

/// etcd's exit codes, plus `Undecided` and `Incomplete`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    Success,
    Error,
    BadConnection,
    /// `check` or `inspect` could not reach a verdict. Exit code 1 is reserved for corruption there.
    Undecided,
    /// A line of a txn or of an interactive watch is invalid.
    InvalidInput,
    /// A flag exists but its value is not supported.
    BadFeature,
    Interrupted,
    /// `changes` or `undo` did its work, but has left out what it reported.
    Incomplete,
    BadArgs,
    /// The exit code of a child process, or any code without a name.
    Other(u8),
}

impl Code {
    pub(crate) fn number(self) -> u8 {
        match self {
            Code::Success => 0,
            Code::Error => 1,
            Code::BadConnection | Code::Undecided => 2,
            Code::InvalidInput => 3,
            Code::BadFeature => 4,
            Code::Interrupted => 5,
            Code::Incomplete => 7,
            Code::BadArgs => 128,
            Code::Other(number) => number,
        }
    }
}

/// An early exit of the process.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Exit {
    pub(crate) code: Code,
    /// Written to stderr unchanged.
    pub(crate) text: String,
}

impl Exit {
    /// Prints `Error: <message>`.
    pub(crate) fn new(code: Code, message: impl std::fmt::Display) -> Exit {
        Exit { code, text: format!("Error: {message}\n") }
    }

    /// A general error, with exit code 1.
    pub(crate) fn error(message: impl std::fmt::Display) -> Exit {
        Exit::new(Code::Error, message)
    }

    pub(crate) fn bad_args(message: impl std::fmt::Display) -> Exit {
        Exit::new(Code::BadArgs, message)
    }

    /// Prints nothing, because the caller has already reported the error.
    pub(crate) fn silent(code: Code) -> Exit {
        Exit { code, text: String::new() }
    }
}
