//! `login`: repeated logins, with the right password or with a different wrong one each time.

use api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use clap::Args;
use prost::Message;

use super::driver::{Log, OpResult, Reply, Scenario, Step, Turn};
use super::wire::MALFORMED;
use crate::client::{Client, Credentials, Failure, Method};

/// Logins as `--user`.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct LoginArguments {
    /// Use a different wrong password for each login.
    #[arg(long)]
    pub(crate) wrong: bool,
}

/// The outcomes of a wrong password.
static VERDICTS: [&str; 2] = ["compared", "refused at once"];
const COMPARED: usize = 0;
const REJECTED: usize = 1;

/// The logins of one thread.
pub(super) struct Logins {
    credentials: Credentials,
    /// The counter from which wrong passwords are built. `None` to use the right password.
    guess: Option<u64>,
}

impl Logins {
    pub(super) fn new(credentials: Credentials, wrong: bool, thread: usize) -> Logins {
        Logins { credentials, guess: wrong.then_some((thread as u64) << 48) }
    }
}

impl Scenario for Logins {
    fn kinds(&self) -> &'static [&'static str] {
        if self.guess.is_some() { &VERDICTS } else { &["login"] }
    }

    fn begin(&mut self, grpc: &mut Client, turn: Turn) {
        let Credentials { name, password } = &self.credentials;
        let password = match &mut self.guess {
            Some(number) => {
                *number += 1;
                format!("wrong {number:x}")
            }
            None => password.clone(),
        };
        let request = AuthenticateRequest { name: name.clone(), password };
        grpc.call(turn.connection, Method::Authenticate, &request.encode_to_vec(), turn.client as u64);
    }

    fn on_reply(&mut self, _: &mut Client, reply: Reply<'_>, _: &mut Log) -> OpResult {
        match (reply.response, self.guess) {
            (Ok(_), Some(_)) => Err("wrong response: a wrong password was accepted".into()),
            (Ok(response), None) => match AuthenticateResponse::decode(response).map_err(|_| MALFORMED)? {
                response if response.token.is_empty() => {
                    Err("wrong response: a login returned no token".into())
                }
                _ => Ok(Step::Success(0)),
            },
            (Err(Failure::Status { message, .. }), Some(_)) if message.contains("failed") => {
                Ok(Step::Success(COMPARED))
            }
            (Err(Failure::Status { message, .. }), Some(_)) if message.contains("too many requests") => {
                Ok(Step::Success(REJECTED))
            }
            (Err(failure), _) => Err(failure.into()),
        }
    }
}
