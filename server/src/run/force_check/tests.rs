//! A generator draws the condition of each peer, and sets it up on a loopback port. The probes and the decision must
//! agree with what it has set up.

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::ensure;
use base::mutants::{OperatorFault, ProbeFault};
use features::diagnosis::PeerState;
use harness::test_support::Port;
use net::front::http::HttpResponse;
use net::front::loops::{Listener, Protocols, Security};
use net::front::tls::{AllowedNames, ClientAuth, Endpoint, Settings, Tls, Version};
use net::tls::testing::TestCa;
use peers::{DialOptions, PageServer};
use prost::Message as _;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use server_base::admin_api::gravenpb::{MemberFacts, ReplicaFacts};
use tokio::io::AsyncWriteExt as _;
use tokio::task::JoinHandle;

use super::*;
use crate::peer_probe::{FACTS_PATH, LEADER_PATH};

const OWN: Identity = Identity { cluster_id: 7, member_id: 1 };
const OWN_REVISION: i64 = 100;
const OTHER_CLUSTER: u64 = 8;
/// For peers that answer, or whose port is closed.
const LONG: Duration = Duration::from_secs(120);
/// For peers that never answer.
const SHORT: Duration = Duration::from_millis(5);
/// The lookup rejects this name without a query.
const UNRESOLVABLE: &str = "no\0name:2380";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Condition {
    Off,
    /// The kernel accepts connections, and nothing reads them.
    BlackHole,
    Unresolvable,
    /// It sends these bytes, and closes the connection.
    Garbage(&'static [u8]),
    ExpiredCertificate,
    ForeignCertificate,
    RejectsOwnCertificate,
    /// A proxy or a web server, which responds to everything with this status.
    Http(u16),
    OtherCluster,
    /// Another member of this cluster has its address.
    OtherMember {
        has_leader: bool,
    },
    /// It has no facts.
    Etcd {
        has_leader: bool,
    },
    /// Its facts cannot be decoded.
    GarbageFacts,
    Runs {
        revision: i64,
        has_leader: bool,
        is_diverged: bool,
    },
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    id: u64,
    condition: Condition,
    is_learner: bool,
    is_secure: bool,
    /// The position of a further URL, whose port is closed.
    closed_url_at: Option<usize>,
    is_assumed_lost: bool,
}

fn draw(rng: &mut ChaCha8Rng, id: u64) -> Peer {
    let garbage: [&'static [u8]; 3] =
        [b"", b"SSH-2.0-OpenSSH\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n"];
    let has_leader = rng.random_bool(0.3);
    let failures = [
        Condition::Unresolvable,
        Condition::Garbage(garbage.choose(rng).unwrap()),
        Condition::ExpiredCertificate,
        Condition::ForeignCertificate,
        Condition::RejectsOwnCertificate,
        Condition::Http(*[200, 404, 503].choose(rng).unwrap()),
        Condition::OtherCluster,
        Condition::OtherMember { has_leader },
        Condition::Etcd { has_leader },
        Condition::GarbageFacts,
    ];
    let condition = match rng.random_range(0..10) {
        0..2 => Condition::Off,
        2 => Condition::BlackHole,
        3..7 => *failures.choose(rng).unwrap(),
        _ => {
            let revision = OWN_REVISION + rng.random_range(-1..=1);
            Condition::Runs { revision, has_leader, is_diverged: rng.random_bool(0.2) }
        }
    };
    let needs_tls = matches!(
        condition,
        Condition::ExpiredCertificate | Condition::ForeignCertificate | Condition::RejectsOwnCertificate
    );
    Peer {
        id,
        condition,
        is_learner: rng.random(),
        is_secure: needs_tls || rng.random_bool(0.2),
        closed_url_at: rng.random_bool(0.3).then(|| rng.random_range(0..2)),
        is_assumed_lost: rng.random_bool(0.3),
    }
}

impl Peer {
    fn name(&self) -> String {
        format!("m{}", self.id)
    }

    fn is_found_as(&self, probe: &PeerProbe) -> bool {
        let is_state = |revision, has_leader, is_diverged| {
            *probe == PeerProbe::State(PeerState { revision, has_leader, is_diverged })
        };
        let is_refused = |text| matches!(probe, PeerProbe::Refused(reason) if reason.contains(text));
        match self.condition {
            Condition::Off | Condition::BlackHole => matches!(probe, PeerProbe::Silent(_)),
            Condition::Unresolvable => matches!(probe, PeerProbe::Unresolved(_)),
            Condition::ExpiredCertificate => is_refused("certificate has expired"),
            Condition::ForeignCertificate => is_refused("certificate"),
            Condition::Http(503) => is_refused("503"),
            // With TLS 1.3 the alert follows the handshake, so the request may find the connection closed instead.
            Condition::RejectsOwnCertificate | Condition::Garbage(_) | Condition::Http(_) => is_refused(""),
            Condition::OtherMember { has_leader: false } => is_refused("the member ff"),
            Condition::OtherMember { has_leader: true } => is_state(None, true, false),
            Condition::OtherCluster => *probe == PeerProbe::OtherCluster(OTHER_CLUSTER),
            Condition::Etcd { has_leader } => is_state(None, has_leader, false),
            Condition::GarbageFacts => is_state(None, false, false),
            Condition::Runs { revision, has_leader, is_diverged } => {
                is_state(Some(revision), has_leader, is_diverged)
            }
        }
    }

    fn prevents_forcing(&self) -> bool {
        match self.condition {
            Condition::Off | Condition::BlackHole => false,
            Condition::Etcd { .. }
            | Condition::GarbageFacts
            | Condition::OtherMember { has_leader: true } => true,
            Condition::Runs { revision, has_leader, is_diverged } => {
                has_leader || !self.is_learner || (revision > OWN_REVISION && !is_diverged)
            }
            _ => !self.is_assumed_lost,
        }
    }

    fn page(&self, path: &str) -> HttpResponse {
        let mut facts = MemberFacts { member_id: self.id, ..MemberFacts::default() };
        let mut cluster_id = OWN.cluster_id;
        let mut is_led = false;
        match self.condition {
            Condition::Http(status) => return HttpResponse::text(status, "a page"),
            Condition::Etcd { .. } if path == FACTS_PATH => return HttpResponse::not_found(),
            Condition::Etcd { has_leader } => is_led = has_leader,
            Condition::OtherCluster => {
                cluster_id = OTHER_CLUSTER;
                is_led = true;
            }
            Condition::OtherMember { has_leader } => {
                facts.member_id = 0xff;
                is_led = has_leader;
            }
            Condition::Runs { revision, has_leader, is_diverged } => {
                facts.revision = revision;
                is_led = has_leader;
                facts.replica = Some(ReplicaFacts { is_diverged, ..ReplicaFacts::default() });
            }
            _ => {}
        }
        let mut page = HttpResponse::text(if path == LEADER_PATH && !is_led { 503 } else { 200 }, "garbage");
        if path == FACTS_PATH && self.condition != Condition::GarbageFacts {
            page.body = facts.encode_to_vec().into();
        }
        page.headers.push(("X-Etcd-Cluster-ID", format!("{cluster_id:x}")));
        page
    }
}

/// The certificates, and the client of the member that is to be forced.
struct Site {
    dir: tempfile::TempDir,
    client: Client,
    closed: Port,
}

/// What listens for the peers of one seed.
#[derive(Default)]
struct Listeners {
    unread: Vec<TcpListener>,
    pages: Vec<PageServer>,
    garbage: Vec<JoinHandle<()>>,
}

impl Drop for Listeners {
    fn drop(&mut self) {
        self.garbage.iter().for_each(JoinHandle::abort);
    }
}

impl Site {
    fn new(version: Version) -> Site {
        let dir = tempfile::tempdir().unwrap();
        let own = TestCa::new();
        let foreign = TestCa::new();
        fs::write(dir.path().join("own-ca.crt"), own.pem()).unwrap();
        fs::write(dir.path().join("foreign-ca.crt"), foreign.pem()).unwrap();
        own.identity("peer").write(dir.path(), "valid");
        foreign.identity("peer").write(dir.path(), "foreign");
        let expired = own.identity_with("peer", |params| params.not_after = rcgen::date_time_ymd(2020, 1, 1));
        expired.write(dir.path(), "expired");
        let options = DialOptions {
            identity: Some((dir.path().join("valid.crt"), dir.path().join("valid.key"))),
            authorities: Some(dir.path().join("own-ca.crt")),
            versions: (version, version),
            timeout: LONG,
            ..DialOptions::default()
        };
        Site { dir, client: Client::start(options).unwrap(), closed: Port::reserve().unwrap() }
    }

    fn file(&self, name: &str, extension: &str) -> PathBuf {
        self.dir.path().join(format!("{name}.{extension}"))
    }

    fn tls_of(&self, condition: Condition) -> Security {
        let (certificate, ca) = match condition {
            Condition::ExpiredCertificate => ("expired", "own-ca"),
            Condition::ForeignCertificate => ("foreign", "own-ca"),
            Condition::RejectsOwnCertificate => ("valid", "foreign-ca"),
            _ => ("valid", "own-ca"),
        };
        let callers = ClientAuth {
            authorities: Some(self.file(ca, "crt")),
            revoked: None,
            allowed: AllowedNames::Anyone,
            check_address: false,
            tell_name: false,
        };
        let settings = Settings {
            endpoint: Endpoint::Peer,
            certificate: self.file(certificate, "crt"),
            key: self.file(certificate, "key"),
            callers: Some(callers),
            suites: Vec::new(),
            versions: (Version::Tls12, Version::Tls13),
        };
        Security::Tls(Arc::new(Tls::open(settings).unwrap()))
    }

    fn set_up(&self, peer: Peer, listeners: &mut Listeners) -> MemberRecord {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut address = socket.local_addr().unwrap().to_string();
        match peer.condition {
            Condition::Off => address = self.closed.address().to_string(),
            Condition::Unresolvable => address = UNRESOLVABLE.to_owned(),
            Condition::BlackHole => listeners.unread.push(socket),
            Condition::Garbage(bytes) => listeners.garbage.push(self.client.spawn(send(socket, bytes))),
            condition => {
                let security = if peer.is_secure { self.tls_of(condition) } else { Security::Plain };
                let listener = Listener { socket: socket.into(), serves: Protocols::HTTP, security };
                listeners
                    .pages
                    .push(PageServer::start(&self.client, vec![listener], move |path| peer.page(path)));
            }
        }
        let mut peer_urls = vec![format!("{}://{address}", if peer.is_secure { "https" } else { "http" })];
        if let Some(at) = peer.closed_url_at {
            peer_urls.insert(at, format!("http://{}", self.closed.address()));
        }
        MemberRecord {
            id: peer.id,
            name: peer.name(),
            peer_urls,
            is_learner: peer.is_learner,
            client_urls: vec![],
        }
    }

    /// Fails if a probe, a line or the decision differs from what was set up.
    fn check(&self, seed: u64) -> Result<()> {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let last_id = rng.random_range(2..=4);
        let peers: Vec<Peer> = (2..=last_id).map(|id| draw(&mut rng, id)).collect();
        let mut listeners = Listeners::default();
        let mut all = Membership::default();
        all.members.extend(peers.iter().map(|peer| self.set_up(*peer, &mut listeners)));

        // Only black holes get the short timeout, so no result depends on the speed of the machine.
        let mut probed = Vec::new();
        for timeout in [LONG, SHORT] {
            let is_in_group = |peer: &Peer| (peer.condition == Condition::BlackHole) == (timeout == SHORT);
            let mut group = all.clone();
            group.members.retain(|member| peers.iter().any(|peer| peer.id == member.id && is_in_group(peer)));
            probed.extend(probe_peers(&self.client, OWN, &group, timeout)?);
        }
        probed.sort_by_key(|peer| peer.id);
        let names: Vec<_> = peers.iter().filter(|peer| peer.is_assumed_lost).map(Peer::name).collect();
        let assumed_lost = find_peers(&names.join(","), &all, OWN.member_id)?;
        let options = ForceOptions { revision: Some(OWN_REVISION), assumed_lost };

        let lines = describe(&probed, &options);
        ensure!(lines.lines().count() == peers.len(), "seed {seed}: {lines}");
        for ((peer, found), line) in peers.iter().zip(&probed).zip(lines.lines()) {
            ensure!(peer.is_found_as(&found.probe), "seed {seed}: {peer:?} is found as {found:?}");
            ensure!(
                line.contains(&peer.name()) && line.contains(&found.probe.to_string()),
                "seed {seed}: {line}"
            );
        }
        let decision = decide(&probed, &options);
        let obstacles: Vec<_> = peers.iter().filter(|peer| peer.prevents_forcing()).map(Peer::name).collect();
        let is_right = match &decision {
            Ok(()) => obstacles.is_empty(),
            Err(
                Refusal::Leader { name, .. }
                | Refusal::Voter { name, .. }
                | Refusal::Quorum { name, .. }
                | Refusal::OtherCluster { name, .. }
                | Refusal::Unclear { name, .. }
                | Refusal::LaterLearner { name, .. }
                | Refusal::UnknownRevision { name },
            ) => obstacles.contains(name),
        };
        ensure!(is_right, "seed {seed}: {decision:?} for {peers:#?}");
        Ok(())
    }
}

async fn send(socket: TcpListener, bytes: &'static [u8]) {
    socket.set_nonblocking(true).unwrap();
    let socket = tokio::net::TcpListener::from_std(socket).unwrap();
    while let Ok((mut stream, _)) = socket.accept().await {
        // The caller may have left.
        let _ = stream.write_all(bytes).await;
    }
}

#[test]
fn the_probes_and_the_decision_agree_with_the_conditions_of_the_peers() {
    let sites = [Version::Tls12, Version::Tls13].map(Site::new);
    for seed in harness::test_size::seeds(0..harness::test_size::sized(200, 5000)) {
        println!("seed {seed}");
        sites[seed as usize % 2].check(seed).unwrap();
    }
}

#[test]
fn the_generator_finds_each_planted_fault() {
    let site = Site::new(Version::Tls13);
    let is_found = || (0..1000).any(|seed| site.check(seed).is_err());
    for fault in [
        ProbeFault::AsksFirstUrlOnly,
        ProbeFault::TakesHttpErrorForSilence,
        ProbeFault::TakesUnresolvedForSilence,
        ProbeFault::IgnoresMemberId,
        ProbeFault::IgnoresLeaderOfLearner,
        ProbeFault::AssumesRunningPeerLost,
    ] {
        fault.plant();
        assert!(is_found(), "{fault:?} is not found");
    }
    OperatorFault::ForcesBesideLeader.plant();
    assert!(is_found());
    OperatorFault::clear();
}

#[test]
fn a_failure_on_this_machine_does_not_count_as_a_lost_voter() {
    // No interface has this address, so `bind` fails before anything is sent.
    let options = DialOptions { local_address: Some([192, 0, 2, 1].into()), ..DialOptions::default() };
    let client = Client::start(options).unwrap();
    let closed = Port::reserve().unwrap();
    let mut membership = Membership::default();
    let peer_urls = vec![format!("http://{}", closed.address())];
    membership.members.push(MemberRecord { id: 2, peer_urls, ..MemberRecord::default() });
    let peers = probe_peers(&client, OWN, &membership, LONG).unwrap();
    let refusal = decide(&peers, &ForceOptions::default()).unwrap_err().to_string();
    assert!(refusal.contains("assign requested address"), "{refusal}");
}

#[test]
fn lost_peers_are_given_by_name_or_id() {
    let mut membership = Membership::default();
    for (id, name) in [(1, "own"), (2, "second"), (0xab, "")] {
        membership.members.push(MemberRecord { id, name: name.to_owned(), ..MemberRecord::default() });
    }
    let find = |list| find_peers(list, &membership, OWN.member_id).ok();
    assert_eq!(find(""), Some(Vec::new()));
    assert_eq!(find("ab, second,"), Some(vec![0xab, 2]));
    assert_eq!([find("own"), find("second,third")], [None, None]);
}

#[test]
fn the_flag_forces_a_voter_only_beside_a_minority_without_a_leader() {
    // A letter for each peer: a voter that is silent, responds, has a leader, is unclear or of another cluster. Capitals
    // are learners.
    let decide = |cause, letters: &str| {
        let peer = |(id, letter): (u64, char)| {
            let state = |has_leader| PeerProbe::State(PeerState { has_leader, ..PeerState::default() });
            let probe = match letter.to_ascii_lowercase() {
                's' => PeerProbe::Silent(String::new()),
                'r' => state(false),
                'l' => state(true),
                'u' => PeerProbe::Refused(String::new()),
                _ => PeerProbe::OtherCluster(OTHER_CLUSTER),
            };
            ProbedPeer::new(
                &MemberRecord { id, is_learner: letter.is_uppercase(), ..Default::default() },
                "",
                probe,
            )
        };
        let peers: Vec<_> = (2..).zip(letters.chars()).map(peer).collect();
        decide_start(cause, true, &peers, &ForceOptions::default()).ok()
    };
    for peers in ["", "s", "ss", "rs", "us", "oo", "rrss", "RU", "rsRR"] {
        assert_eq!(decide(Cause::Flag, peers), Some(Verdict::Force), "{peers}");
        assert_eq!(decide(Cause::LeftFlag, peers), Some(Verdict::Ignore), "{peers}");
    }
    for peers in ["r", "u", "rr", "ru", "uu", "ls", "ssL", "rrs", "rrrs", "lsss"] {
        assert_eq!(decide(Cause::Flag, peers), None, "{peers}");
    }
}
