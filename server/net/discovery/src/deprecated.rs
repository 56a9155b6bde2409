//! Old names of public items, kept so that released programs compile.

use crate::{Credentials, Resolver, Target, Url, redact_passwords};

#[doc(hidden)]
#[deprecated(note = "use `Credentials`")]
pub type Login = Credentials;
#[doc(hidden)]
#[deprecated(note = "use `Target`")]
pub type Place = Target;
#[doc(hidden)]
#[deprecated(note = "use `redact_passwords`")]
pub fn without_passwords(text: &str) -> String {
    redact_passwords(text)
}
impl Resolver {
    #[doc(hidden)]
    #[deprecated(note = "use `with_server`")]
    pub fn at(server: std::net::SocketAddr, search: Vec<String>) -> Self {
        Self::with_server(server, search)
    }
}
impl Resolver {
    #[doc(hidden)]
    #[deprecated(note = "use `from_system`")]
    pub fn of_system() -> Self {
        Self::from_system()
    }
}
impl Url {
    #[doc(hidden)]
    #[deprecated(note = "use `is_dialable`")]
    pub fn names_a_place(&self) -> bool {
        self.is_dialable()
    }
}
