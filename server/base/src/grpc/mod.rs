//! The part of gRPC that needs no connection: statuses, the errors of etcd, and the prefix of a message.

pub mod errors;
pub mod framing;
pub mod header;

use std::borrow::Cow;

pub use errors::*;

/// A response of this size needs a reservation in the memory budget.
pub const LARGE_RESPONSE_BYTES: usize = 64 << 10;

/// Defines [`Code`] from rows of: variant, number on the wire, grpc-go's name, name in the gRPC specification.
macro_rules! codes {
    ($($variant:ident $number:literal $name:literal $canonical:literal,)+) => {
        /// The status codes of gRPC, with their numbers on the wire.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Code { $($variant = $number,)+ }

        impl Code {
            /// Every code in the order of its number.
            pub const ALL: [Code; 17] = [$(Code::$variant,)+];

            /// grpc-go's name, used in the metric label `grpc_code`.
            pub fn name(self) -> &'static str { [$($name,)+][self as usize] }

            /// The name in the gRPC specification, used in traces.
            pub fn canonical_name(self) -> &'static str { [$($canonical,)+][self as usize] }

            /// The number in decimal, as `grpc-status` carries it.
            pub fn digits(self) -> &'static str { [$(stringify!($number),)+][self as usize] }
        }
    };
}

codes! {
    Ok 0 "OK" "OK",
    Canceled 1 "Canceled" "CANCELLED",
    Unknown 2 "Unknown" "UNKNOWN",
    InvalidArgument 3 "InvalidArgument" "INVALID_ARGUMENT",
    DeadlineExceeded 4 "DeadlineExceeded" "DEADLINE_EXCEEDED",
    NotFound 5 "NotFound" "NOT_FOUND",
    AlreadyExists 6 "AlreadyExists" "ALREADY_EXISTS",
    PermissionDenied 7 "PermissionDenied" "PERMISSION_DENIED",
    ResourceExhausted 8 "ResourceExhausted" "RESOURCE_EXHAUSTED",
    FailedPrecondition 9 "FailedPrecondition" "FAILED_PRECONDITION",
    Aborted 10 "Aborted" "ABORTED",
    OutOfRange 11 "OutOfRange" "OUT_OF_RANGE",
    Unimplemented 12 "Unimplemented" "UNIMPLEMENTED",
    Internal 13 "Internal" "INTERNAL",
    Unavailable 14 "Unavailable" "UNAVAILABLE",
    DataLoss 15 "DataLoss" "DATA_LOSS",
    Unauthenticated 16 "Unauthenticated" "UNAUTHENTICATED",
}

/// The final status of a call. `Code::Ok` with an empty message is success.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("rpc error: code = {} desc = {message}", .code.name())]
pub struct Status {
    /// The code.
    pub code: Code,
    /// The text, any UTF-8; percent-encoded on the wire.
    pub message: Cow<'static, str>,
}

impl Status {
    /// Success.
    pub const OK: Status = Status::fixed(Code::Ok, "");

    /// A status with a text known at compile time.
    pub const fn fixed(code: Code, message: &'static str) -> Status {
        Status { code, message: Cow::Borrowed(message) }
    }

    /// A status with a text made at run time.
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Status {
        Status { code, message: message.into() }
    }

    /// grpc-go's status for a request that is not valid protobuf. It does not include the reason.
    pub fn undecodable(_reason: &prost::DecodeError) -> Status {
        api::Rejection::Malformed.into()
    }

    /// grpc-go's status for a request message of `length` bytes, when the limit is `max`.
    pub fn message_too_large(length: usize, max: usize) -> Status {
        let text = format!("grpc: received message larger than max ({length} vs. {max})");
        Status::new(Code::ResourceExhausted, text)
    }

    /// A method that is known but not served.
    pub fn unknown_method(service: &str, method: &str) -> Status {
        Status::new(Code::Unimplemented, format!("unknown method {method} for service {service}"))
    }
}
