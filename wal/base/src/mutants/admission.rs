//! Faults of admission, which `server/src/simulation/tests/admission.rs` must find.

/// Each lets a member serve a call that its leader rejects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdmissionFault {
    /// A stream is opened in every state.
    StreamsIgnoreState,
    /// A call of the JSON gateway is served in every state.
    GatewayIgnoresState,
    /// A call of the console is served in every state.
    ConsoleIgnoresState,
    /// A plain HTTP request is served in every state.
    PagesIgnoreState,
    /// A member applies a change of permissions before its commit index is durable.
    ForgetsPermissions,
    /// The voters of a cluster without learners do not wait for that commit index.
    VoterForgetsPermissions,
    /// The revocation of a role's permission does not wait for it.
    ForgetsRevocation,
}
