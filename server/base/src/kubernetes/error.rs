//! The reasons why a value cannot be decoded.

/// Why a value cannot be shown as an object. The caller can still show its bytes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The API server encrypted the value.
    #[error("encrypted by the API server with {provider}")]
    Encrypted {
        /// Such as `aescbc` or `kms`. It has only ASCII letters and digits.
        provider: String,
    },
    /// The value is neither Kubernetes' protobuf, nor JSON or CBOR with an `apiVersion` and a `kind`.
    #[error("not a Kubernetes object")]
    NotAnObject,
    /// The value begins like Kubernetes' protobuf or CBOR, but is not valid.
    #[error("a malformed Kubernetes object")]
    Malformed,
    /// The value has more nested parts than the decoder accepts.
    #[error("too complex to decode")]
    TooComplex,
}
