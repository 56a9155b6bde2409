//! The `console` command: serves the console's page on loopback, and makes its calls with the command's credentials.
//!
//! ```text
//!   browser --HTTP--> http: the token, then Host, Origin and the list of calls --> calls --gRPC--> a member
//! ```

mod calls;
mod http;

use std::net::Ipv4Addr;
use std::rc::Rc;

use tokio::net::TcpListener;
use tokio::task::LocalSet;

use super::super::exit::Exit;
use super::super::flags::{Flag, Kind};
use super::super::print::{write_err, write_out};
use super::super::session::Session;
use super::super::tree::{Action, Arguments, Command, Group, Invocation};
use super::du::number;
use super::mutex::StopSignals;

pub(super) static CONSOLE: Command = Command {
    usage: "console",
    short: "Serves the read-only web console on this machine",
    long: "Serves the read-only web console on 127.0.0.1 until it is interrupted, and prints its address.

The page reads with the credentials of this command, so the browser needs none, and the members do not need --console.
The address contains a random token. Anyone on this machine who has it can read what these credentials may read.
",
    examples: "  {ctl} console\n  {ctl} console --port 8379 --cacert ca.crt --cert client.crt --key client.key",
    group: Some(Group::ClusterMaintenance),
    flags: &[Flag::new("port", Kind::Uint(0), "the port on 127.0.0.1; by default a free one")],
    arguments: Arguments::Rejected,
    action: Action::Run(run),
    ..Command::EMPTY
};

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let port = number(&invocation.flags, "port", 0..=u16::MAX.into())? as u16;
    let session = Rc::new(Session::open(&mut invocation)?);
    session.run(LocalSet::new().run_until(async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener =
            listener.map_err(|error| Exit::error(format!("cannot listen on 127.0.0.1:{port}: {error}")))?;
        calls::check_access(&session).await?;
        let mut signals = StopSignals::listen()?;
        let server = http::Server::new(session.clone());
        write_out(format!("{}\n", server.url(listener.local_addr().map_err(Exit::error)?)).as_bytes());
        write_err("Open this address in a browser, and keep it private. Press Ctrl-C to stop.\n");
        tokio::task::spawn_local(Rc::new(server).serve(listener));
        signals.next().await;
        Ok(())
    }))
}
