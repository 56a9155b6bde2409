//! Servers that are the members of one cluster on this machine.

use std::net::TcpListener;
use std::path::Path;
use std::time::Instant;

use api::etcdserverpb::{StatusRequest, StatusResponse};
use measure::Stop;

use super::{ASK, CLOSING, START, Server};
use crate::client::{Client, Method, Target, ask};
use crate::error::{Error, Result};

/// Who one member is, and where it listens.
#[derive(Clone, Debug, Default)]
pub(crate) struct Seat {
    pub(crate) name: String,
    pub(crate) client: u16,
    pub(crate) peer: u16,
    /// The value of `--initial-cluster`.
    pub(crate) all: String,
}

impl Seat {
    /// For so many members, with ports that nobody listens on right now.
    pub(crate) fn free(members: u8) -> Result<Vec<Seat>> {
        let mut held = Vec::new();
        let mut port = || {
            let bound = TcpListener::bind("127.0.0.1:0").and_then(|one| Ok((one.local_addr()?.port(), one)));
            let (port, listener) = bound.map_err(|error| Error::Wrong(format!("no free port: {error}")))?;
            held.push(listener);
            Ok::<_, Error>(port)
        };
        let seat = |number| {
            Ok(Seat { name: format!("m{number}"), client: port()?, peer: port()?, all: String::new() })
        };
        let seats = (1..=members).map(seat).collect::<Result<Vec<_>>>()?;
        let all: Vec<_> = seats.iter().map(|seat| format!("{}={}", seat.name, url(seat.peer))).collect();
        Ok(seats.into_iter().map(|seat| Seat { all: all.join(","), ..seat }).collect())
    }

    /// All of etcd's flags that a member without TLS needs, with its data below `dir`.
    pub(crate) fn flags(&self, dir: &Path) -> [String; 7] {
        let (client, peer) = (url(self.client), url(self.peer));
        [
            format!("--name={}", self.name),
            format!("--data-dir={}", dir.join("data").display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={}", self.all),
        ]
    }
}

fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// Which members are spoken to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Leader,
    Followers,
}

/// At least one member. All are ended when it is dropped.
pub(crate) struct Cluster {
    pub(crate) members: Vec<Server>,
}

impl Cluster {
    /// Waits until all answer. None does without a majority, so whichever has ended is the one to complain of.
    pub(crate) fn form(mut members: Vec<Server>, stop: &Stop) -> Result<Cluster> {
        let begun = Instant::now();
        for number in 0..members.len() {
            loop {
                stop.check()?;
                members.iter_mut().try_for_each(Server::check_started)?;
                if members[number].answers(begun)? {
                    break;
                }
                stop.sleep(ASK)?;
            }
        }
        Ok(Cluster { members })
    }

    /// The one that stands for all in the results.
    pub(crate) fn first(&self) -> &Server {
        &self.members[0]
    }

    /// The members that have this role now.
    pub(crate) fn target(&mut self, role: Role, stop: &Stop) -> Result<Target> {
        let begun = Instant::now();
        loop {
            let (leaders, followers): (Vec<_>, Vec<_>) =
                self.members.iter().partition(|member| self.members.len() == 1 || leads(&member.target));
            if leaders.len() == 1 {
                let chosen = if role == Role::Leader { leaders } else { followers };
                let endpoints = chosen.iter().flat_map(|member| member.target.endpoints.clone()).collect();
                return Ok(Target { endpoints, ..self.first().target.clone() });
            }
            if begun.elapsed() > START {
                return Err(Error::Wrong(format!(
                    "{}: {} of its members lead",
                    self.first().name,
                    leaders.len()
                )));
            }
            self.check()?;
            stop.sleep(ASK)?;
        }
    }

    /// The processes of all members that live now.
    pub(crate) fn processes(&self) -> Vec<u32> {
        self.members.iter().flat_map(Server::processes).collect()
    }

    /// An error with the last words of a member that runs no more.
    pub(crate) fn check(&mut self) -> Result<()> {
        self.members.iter_mut().try_for_each(Server::check)
    }

    /// The same when something has failed: a process closes its sockets a moment before it has ended.
    pub(crate) fn check_gone(&mut self) -> Result<()> {
        let by = Instant::now() + CLOSING;
        while Instant::now() < by {
            self.check()?;
            std::thread::sleep(ASK);
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Their data goes anyway, and a leader would wait for a successor that has no majority any more.
        if self.members.len() > 1 {
            self.members.iter().for_each(|member| super::kill(member.group));
        }
    }
}

fn leads(member: &Target) -> bool {
    let Ok(mut client) = Client::connect(member, 1) else { return false };
    ask::<StatusResponse>(&mut client, 0, Method::Status, &StatusRequest {})
        .is_ok_and(|status| status.header.is_some_and(|header| header.member_id == status.leader))
}
