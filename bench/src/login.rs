//! The interface through which a check replaces a token that a server has rejected.

/// Logs in again during a check.
pub trait Login {
    /// Whether a new login may cure the error with this gRPC status message. The call is then sent again.
    fn may_cure(&self, error: &str) -> bool;

    /// Logs in and returns the token, or `None` if the cluster has authentication disabled.
    ///
    /// # Errors
    /// The reason why the login failed.
    fn renew(&self) -> Result<Option<String>, String>;

    /// Reports that a call has succeeded.
    fn accepted(&self);
}
