//! `login`: one login after the other, with the right password or each with another wrong one.

use api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use clap::Args;
use prost::Message;

use super::work::{How, Over, Work};
use super::workload::GARBLED;
use crate::client::{Client, Credentials, Event, Failure, Method, Outcome};

/// Logins as the user of `--user`.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct LoginArguments {
    /// Guess: a password that is wrong, and another one each time.
    #[arg(long)]
    pub(crate) wrong: bool,
}

/// What becomes of a guess.
static VERDICTS: [&str; 2] = ["compared", "refused at once"];
const COMPARED: usize = 0;
const REFUSED: usize = 1;

/// The logins of one thread.
pub(super) struct Logins {
    credentials: Credentials,
    /// Of the next wrong password, if they are to be wrong.
    guess: Option<u64>,
    message: Vec<u8>,
}

impl Logins {
    pub(super) fn new(credentials: Credentials, wrong: bool, thread: usize) -> Logins {
        Logins { credentials, guess: wrong.then_some((thread as u64) << 48), message: Vec::new() }
    }

    fn verdict(&self, outcome: &Outcome<'_>) -> How {
        match (outcome, self.guess) {
            (Outcome::Answer(_), Some(_)) => How::Wrong("wrong answer: a wrong password was taken for right"),
            (Outcome::Answer(answer), None) => match AuthenticateResponse::decode(*answer) {
                Ok(answer) if !answer.token.is_empty() => How::Right(0),
                Ok(_) => How::Wrong("wrong answer: there is no token in it"),
                Err(_) => How::Wrong(GARBLED),
            },
            (Outcome::Failed(failure), guess) => match failure {
                Failure::Status { message, .. } if guess.is_some() && message.contains("failed") => {
                    How::Right(COMPARED)
                }
                Failure::Status { message, .. }
                    if guess.is_some() && message.contains("too many requests") =>
                {
                    How::Right(REFUSED)
                }
                failure => How::Failed(Failure::clone(failure)),
            },
            (Outcome::Message(_) | Outcome::Ended, _) => unreachable!("only unary calls are made"),
        }
    }
}

impl Work for Logins {
    fn kinds(&self) -> &'static [&'static str] {
        if self.guess.is_some() { &VERDICTS } else { &["login"] }
    }

    fn begin(&mut self, wire: &mut Client, connection: usize, client: usize) {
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
        request.encode(&mut self.message).expect("a vector grows");
        wire.call(connection, Method::Authenticate, &self.message, client as u64);
    }

    fn heard(&mut self, _: &mut Client, event: &Event<'_>, over: &mut Vec<Over>) {
        over.push(Over { client: event.tag as usize, how: self.verdict(&event.outcome) });
    }
}
