//! `login`: repeated logins, with the right password or with a different wrong one each time.

use api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use clap::Args;
use prost::Message;

use super::scenario::{FinishedOp, OpResult, Scenario};
use super::workload::MALFORMED;
use crate::client::{Client, Credentials, Event, Failure, Method, Outcome};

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
    message: Vec<u8>,
}

impl Logins {
    pub(super) fn new(credentials: Credentials, wrong: bool, thread: usize) -> Logins {
        Logins { credentials, guess: wrong.then_some((thread as u64) << 48), message: Vec::new() }
    }

    fn verdict(&self, outcome: &Outcome<'_>) -> OpResult {
        match (outcome, self.guess) {
            (Outcome::Response(_), Some(_)) => {
                OpResult::Wrong("wrong response: a wrong password was accepted")
            }
            (Outcome::Response(response), None) => match AuthenticateResponse::decode(*response) {
                Ok(response) if !response.token.is_empty() => OpResult::Success(0),
                Ok(_) => OpResult::Wrong("wrong response: a login returned no token"),
                Err(_) => OpResult::Wrong(MALFORMED),
            },
            (Outcome::Failed(failure), guess) => match failure {
                Failure::Status { message, .. } if guess.is_some() && message.contains("failed") => {
                    OpResult::Success(COMPARED)
                }
                Failure::Status { message, .. }
                    if guess.is_some() && message.contains("too many requests") =>
                {
                    OpResult::Success(REJECTED)
                }
                failure => OpResult::Failed(Failure::clone(failure)),
            },
            (Outcome::Message(_) | Outcome::Ended, _) => unreachable!("only unary calls are made"),
        }
    }
}

impl Scenario for Logins {
    fn kinds(&self) -> &'static [&'static str] {
        if self.guess.is_some() { &VERDICTS } else { &["login"] }
    }

    fn begin(&mut self, grpc: &mut Client, connection: usize, client: usize) {
        let Credentials { name, password } = &self.credentials;
        let password = match &mut self.guess {
            Some(number) => {
                *number += 1;
                format!("wrong {number:x}")
            }
            None => password.clone(),
        };
        self.message.clear();
        let request = AuthenticateRequest { name: name.clone(), password };
        request.encode(&mut self.message).expect("writing to a Vec cannot fail");
        grpc.call(connection, Method::Authenticate, &self.message, client as u64);
    }

    fn on_event(&mut self, _: &mut Client, event: &Event<'_>, finished: &mut Vec<FinishedOp>) {
        finished.push(FinishedOp { client: event.tag as usize, result: self.verdict(&event.outcome) });
    }
}
