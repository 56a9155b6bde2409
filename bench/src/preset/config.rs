//! The parameters of a check, from `graven-bench` or `gravenctl`.

use super::arguments::Size;
use crate::client::Target;
use crate::load::Server;
use crate::login::Login;

pub(crate) struct CheckConfig<'a> {
    pub(crate) size: Size,
    pub(crate) prefix: &'a str,
    pub(crate) auto_compact: bool,
    pub(crate) auto_defrag: bool,
    pub(crate) target: Target,
    pub(crate) login: Option<&'a dyn Login>,
    pub(crate) version: String,
    pub(crate) server_name: Option<String>,
}

impl CheckConfig<'_> {
    pub(super) fn server(&self) -> Server {
        let endpoints = (0..self.target.endpoints.len()).map(|at| self.target.name(at)).collect();
        Server {
            endpoints,
            version: self.version.clone(),
            tls: self.target.tls.is_some(),
            name: self.server_name.clone(),
        }
    }
}
