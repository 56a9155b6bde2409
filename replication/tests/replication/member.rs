//! A member without threads, which the test steps.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use replication::witness::Request;
use replication::{
    Config, DiskCatchUp, Error, LogOpener, Message, ReadGate, RejectReason, Snapshot, SpaceEffect, Stepper,
    Transport,
};

use crate::support::{self, Callers, Recorder, Response, State};

struct ChannelTransport {
    messages: Sender<Message>,
    snapshots: Sender<u64>,
    requests: Sender<Request>,
    disk_catch_up: Option<DiskCatchUp>,
}

impl Transport<State> for ChannelTransport {
    fn send(&mut self, messages: Vec<Message>) {
        messages.into_iter().for_each(|message| self.messages.send(message).unwrap());
    }

    fn send_snapshot(&mut self, to: u64, _: u64, snapshot: Snapshot<State>) {
        assert!(self.disk_catch_up.is_some(), "the entries that {to} lacks are kept");
        self.snapshots.send(snapshot.at.index).unwrap();
    }

    fn members(&mut self, _: &[u64]) {}

    fn ask_witness(&mut self, request: Request) {
        self.requests.send(request).unwrap();
    }

    fn disk_catch_up(&self) -> Option<DiskCatchUp> {
        self.disk_catch_up.clone()
    }
}

pub(crate) struct Member {
    pub(crate) stepper: Stepper<Recorder>,
    pub(crate) sent: Receiver<Message>,
    /// The indexes of the snapshots that it sends.
    pub(crate) snapshots: Receiver<u64>,
    /// To the witness.
    pub(crate) requests: Receiver<Request>,
}

impl Member {
    pub(crate) fn try_open(config: &Config, io: Arc<dyn wal::Io>, state: Recorder) -> Result<Member, Error> {
        Member::try_open_with(config, io, state, None)
    }

    pub(crate) fn try_open_with(
        config: &Config,
        io: Arc<dyn wal::Io>,
        mut state: Recorder,
        disk_catch_up: Option<DiskCatchUp>,
    ) -> Result<Member, Error> {
        let log = LogOpener::begin(config, io, state.at)?.replay(&mut state)?;
        Member::with_log(config, log, state, disk_catch_up)
    }

    pub(crate) fn with_log(
        config: &Config,
        log: replication::Log,
        state: Recorder,
        disk_catch_up: Option<DiskCatchUp>,
    ) -> Result<Member, Error> {
        let (messages, sent) = channel();
        let (snapshots, sent_snapshots) = channel();
        let (requests, sent_requests) = channel();
        let transport = ChannelTransport { messages, snapshots, requests, disk_catch_up };
        let stepper = Stepper::new(config, log, state, Box::new(transport))?;
        let mut member = Member { stepper, sent, snapshots: sent_snapshots, requests: sent_requests };
        member.run_until_idle()?;
        member.sent.try_iter().for_each(drop);
        Ok(member)
    }

    pub(crate) fn open(config: &Config, io: Arc<dyn wal::Io>, state: Recorder) -> Member {
        Member::try_open(config, io, state).unwrap()
    }

    pub(crate) fn start(config: &Config) -> Member {
        Member::open(config, support::io(), Recorder::default())
    }

    pub(crate) fn run_until_idle(&mut self) -> Result<(), Error> {
        while self.stepper.step()? {}
        Ok(())
    }

    /// Delivers messages, and returns those that the member sends.
    pub(crate) fn step_with(&mut self, messages: impl IntoIterator<Item = Message>) -> Vec<Message> {
        assert_eq!(self.stepper.peers.deliver(messages.into_iter().collect()), 0);
        self.run_until_idle().unwrap();
        self.sent.try_iter().collect()
    }

    pub(crate) fn run_ticks(&mut self, count: usize) -> Result<(), Error> {
        (0..count).try_for_each(|_| self.stepper.tick().and_then(|_| self.run_until_idle()))
    }

    /// Steps until idle, and gives the apply stage a turn during the next write, so that it may apply early.
    pub(crate) fn run_with_early_apply(&mut self) -> Result<(), Error> {
        self.stepper.step_raft()?;
        if let Some(mut write) = self.stepper.start_write()? {
            self.stepper.step_apply()?;
            write.run();
            self.stepper.finish_write(write)?;
        }
        self.run_until_idle()
    }

    /// Completes one proposal on a single member.
    pub(crate) fn put(&mut self, data: impl AsRef<[u8]>, effect: SpaceEffect) -> Result<(), RejectReason> {
        let callers = Callers::new();
        self.stepper
            .proposer
            .propose(data.as_ref(), callers.ticket(0), effect)
            .map_err(|rejected| rejected.why)?;
        self.run_with_early_apply().unwrap();
        match callers.responses.try_recv().expect("an idle member has responded").1 {
            Response::Applied(_) => Ok(()),
            Response::Rejected(why) => Err(why),
        }
    }

    pub(crate) fn proposals(&mut self) -> Vec<bytes::Bytes> {
        support::proposals(&self.stepper.state().journal)
    }

    pub(crate) fn can_read_now(&self) -> bool {
        matches!(self.stepper.reads.read_index(), ReadGate::Now)
    }
}
