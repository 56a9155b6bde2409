//! Exact counters for each connection, summed up by client in a report.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use base::threads::lock;
use net::front::grpc::CallId;
use server_base::admin_api::gravenpb::clients_request::Order;
use server_base::admin_api::gravenpb::{self as pb};

use crate::usage::limits::{MAX_DISCONNECTED_CLIENTS, or_default};

const DEFAULT_CLIENTS: usize = 20;
/// The recent counts cover one to two periods.
const PERIOD_MS: u64 = 10_000;

#[derive(Clone, Copy)]
pub(crate) enum Counter {
    Reads,
    Writes,
    OtherRequests,
    Errors,
    WriteBytes,
    OtherReceivedBytes,
    ReadBytes,
    WatchBytes,
    OtherSentBytes,
    Nanoseconds,
}

type Counts = [u64; Counter::Nanoseconds as usize + 1];

/// Identifies an open connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ConnectionId(pub(crate) u32);

impl ConnectionId {
    /// The connection of a call.
    pub fn of(call: CallId) -> ConnectionId {
        ConnectionId(call.connection())
    }
}

/// The watchers of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Watchers {
    /// All of them.
    pub count: u64,
    /// Those that are behind the store.
    pub slow: u64,
    /// The revisions that the slowest one has yet to read.
    pub lag_revisions: u64,
}

pub(crate) struct Connection {
    pub(crate) id: ConnectionId,
    address: Option<SocketAddr>,
    name: Mutex<Arc<pb::ClientName>>,
    counters: [AtomicU64; Counter::Nanoseconds as usize + 1],
}

impl Connection {
    /// Only the connection's loop calls this, so no atomic read-modify-write is needed.
    #[inline]
    pub(crate) fn add(&self, counter: Counter, count: u64) {
        let counter = &self.counters[counter as usize];
        counter.store(counter.load(Ordering::Relaxed).wrapping_add(count), Ordering::Relaxed);
    }

    pub(crate) fn name(&self) -> Arc<pb::ClientName> {
        Arc::clone(&lock(&self.name))
    }

    pub(crate) fn set_user(&self, user: &str) {
        *lock(&self.name) = Arc::new(name_of(self.address, user));
    }

    fn counts(&self) -> Counts {
        std::array::from_fn(|index| self.counters[index].load(Ordering::Relaxed))
    }
}

/// The counts at the start of the previous period and of the current one.
type Baselines = [Counts; 2];

#[derive(Default)]
struct State {
    open: HashMap<ConnectionId, (Arc<Connection>, Box<Baselines>)>,
    closed: HashMap<Arc<pb::ClientName>, Box<(Counts, Baselines)>>,
    /// When the two periods started.
    periods_ms: [u64; 2],
}

#[derive(Default)]
pub(crate) struct Clients(Mutex<State>);

impl Clients {
    pub(crate) fn open(&self, id: ConnectionId, address: Option<SocketAddr>, user: &str) -> Arc<Connection> {
        let name = Mutex::new(Arc::new(name_of(address, user)));
        let connection = Arc::new(Connection { id, address, name, counters: Default::default() });
        let mut state = lock(&self.0);
        // The number of a connection that is still closing is reused.
        if let Some((earlier, baselines)) = state.open.insert(id, (Arc::clone(&connection), Box::default())) {
            state.retire(&earlier, &baselines);
        }
        connection
    }

    pub(crate) fn close(&self, connection: &Arc<Connection>) {
        let mut state = lock(&self.0);
        if state.open.get(&connection.id).is_some_and(|(open, _)| Arc::ptr_eq(open, connection))
            && let Some((_, baselines)) = state.open.remove(&connection.id)
        {
            state.retire(connection, &baselines);
        }
    }

    /// The client at `address`, with its user if it still has the connection `id`.
    pub(crate) fn name(&self, id: ConnectionId, address: Option<SocketAddr>) -> pb::ClientName {
        match lock(&self.0).open.get(&id) {
            Some((connection, _)) if connection.address == address => (*connection.name()).clone(),
            _ => name_of(address, ""),
        }
    }

    /// Starts the next period if it is due.
    pub(crate) fn tick(&self, now_ms: u64) {
        let state = &mut *lock(&self.0);
        if now_ms >= state.periods_ms[1] + PERIOD_MS {
            state.periods_ms = [state.periods_ms[1], now_ms];
            state.open.values_mut().for_each(|(connection, was)| **was = [was[1], connection.counts()]);
            state.closed.values_mut().for_each(|known| known.1 = [known.1[1], known.0]);
        }
    }

    /// The response without its header.
    pub(crate) fn report(
        &self,
        request: &pb::ClientsRequest,
        watchers: &HashMap<ConnectionId, Watchers>,
        now_ms: u64,
    ) -> pb::ClientsResponse {
        self.tick(now_ms);
        // New connections wait for this lock, so only copy under it.
        let state = lock(&self.0);
        let open: Vec<_> =
            state.open.values().map(|(connection, was)| (Arc::clone(connection), was[0])).collect();
        let closed = state.closed.iter().filter(|_| !request.by_connection);
        let closed: Vec<_> =
            closed.map(|(name, known)| (Arc::clone(name), Row::new(known.0, known.1[0]))).collect();
        let recent_ms = now_ms.saturating_sub(state.periods_ms[0]).max(1);
        drop(state);

        let open = open.into_iter().map(|(connection, baseline)| {
            let mut name = connection.name();
            if let Some(address) = connection.address.filter(|_| request.by_connection) {
                Arc::make_mut(&mut name).address = address.to_string();
            }
            let watchers = watchers.get(&connection.id).copied().unwrap_or_default();
            (name, Row { connections: 1, watchers, ..Row::new(connection.counts(), baseline) })
        });
        let (mut rows, mut all) = (HashMap::<_, Row>::new(), Row::default());
        for (name, row) in open.chain(closed) {
            all.add(&row);
            rows.entry(name).or_default().add(&row);
        }
        let mut rows: Vec<_> = rows.iter().collect();
        rows.sort_by_cached_key(|&(name, row)| {
            (Reverse(row.rank(request.order())), &name.address, &name.user)
        });
        let shown = rows.iter().take(or_default(request.limit, DEFAULT_CLIENTS));
        let clients = shown.map(|&(name, row)| row.to_message(Some(pb::ClientName::clone(name)))).collect();
        let (all, client_count) = (Some(all.to_message(None)), rows.len() as u64);
        pb::ClientsResponse { header: None, clients, all, client_count, recent_ms }
    }
}

impl State {
    fn retire(&mut self, connection: &Connection, baselines: &Baselines) {
        let known = self.closed.entry(connection.name()).or_default();
        add(&mut known.0, &connection.counts());
        known.1.iter_mut().zip(baselines).for_each(|(sum, more)| add(sum, more));
        if self.closed.len() > MAX_DISCONNECTED_CLIENTS {
            let mut all: Vec<_> = self.closed.drain().collect();
            all.sort_by_cached_key(|(_, known)| Reverse(Row::new(known.0, known.1[0]).load()));
            self.closed.extend(all.into_iter().take(MAX_DISCONNECTED_CLIENTS / 2));
        }
    }
}

#[derive(Default)]
struct Row {
    connections: u32,
    total: Counts,
    recent: Counts,
    watchers: Watchers,
}

impl Row {
    fn new(total: Counts, baseline: Counts) -> Row {
        let recent = std::array::from_fn(|index| total[index].wrapping_sub(baseline[index]));
        Row { total, recent, ..Row::default() }
    }

    fn add(&mut self, other: &Row) {
        self.connections += other.connections;
        add(&mut self.total, &other.total);
        add(&mut self.recent, &other.recent);
        self.watchers.count += other.watchers.count;
        self.watchers.slow += other.watchers.slow;
        self.watchers.lag_revisions = self.watchers.lag_revisions.max(other.watchers.lag_revisions);
    }

    /// Recently and in total. 4 KiB count as one request.
    fn load(&self) -> [u64; 2] {
        [&self.recent, &self.total]
            .map(to_sums)
            .map(|sums| sums.requests + (sums.received_bytes + sums.sent_bytes) / 4096)
    }

    fn rank(&self, order: Order) -> (u64, [u64; 2]) {
        let recent = to_sums(&self.recent);
        let first = match order {
            Order::Requests => recent.requests,
            Order::Bytes => recent.received_bytes + recent.sent_bytes,
            Order::Time => recent.time_us,
            Order::Watchers => self.watchers.count,
            Order::Lag => self.watchers.lag_revisions,
            Order::ReadBytes => recent.read_bytes,
            Order::WriteBytes => recent.write_bytes,
        };
        (first, self.load())
    }

    fn to_message(&self, name: Option<pb::ClientName>) -> pb::ClientUsage {
        pb::ClientUsage {
            name,
            connections: self.connections,
            recent: Some(to_sums(&self.recent)),
            total: Some(to_sums(&self.total)),
            watchers: self.watchers.count,
            slow_watchers: self.watchers.slow,
            watch_lag_revisions: self.watchers.lag_revisions,
        }
    }
}

fn add(sum: &mut Counts, more: &Counts) {
    sum.iter_mut().zip(more).for_each(|(sum, more)| *sum = sum.wrapping_add(*more));
}

fn to_sums(counts: &Counts) -> pb::ClientSums {
    let of = |counter: Counter| counts[counter as usize];
    pb::ClientSums {
        requests: of(Counter::Reads) + of(Counter::Writes) + of(Counter::OtherRequests),
        errors: of(Counter::Errors),
        received_bytes: of(Counter::WriteBytes) + of(Counter::OtherReceivedBytes),
        sent_bytes: of(Counter::ReadBytes) + of(Counter::WatchBytes) + of(Counter::OtherSentBytes),
        time_us: of(Counter::Nanoseconds) / 1000,
        reads: of(Counter::Reads),
        read_bytes: of(Counter::ReadBytes),
        writes: of(Counter::Writes),
        write_bytes: of(Counter::WriteBytes),
        watch_bytes: of(Counter::WatchBytes),
    }
}

fn name_of(address: Option<SocketAddr>, user: &str) -> pb::ClientName {
    let address =
        address.map_or_else(|| "unix".to_owned(), |address| address.ip().to_canonical().to_string());
    pb::ClientName { address, user: user.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connect(clients: &Clients, number: u32, host: u32) -> Arc<Connection> {
        clients.open(ConnectionId(number), Some((host.to_be_bytes(), 9).into()), "")
    }

    /// The address, the recent requests and all requests of the first client, and the number of clients.
    fn busiest(clients: &Clients, now_ms: u64) -> (String, u64, u64, u64) {
        let response = clients.report(&pb::ClientsRequest::default(), &HashMap::new(), now_ms);
        let first = response.clients[0].clone();
        let requests = |sums: Option<pb::ClientSums>| sums.unwrap().requests;
        (first.name.unwrap().address, requests(first.recent), requests(first.total), response.client_count)
    }

    #[test]
    fn finds_the_busiest_of_20000_clients_and_bounds_the_disconnected_ones() {
        let clients = Clients::default();
        let all: Vec<_> = (0..20_000).map(|number| connect(&clients, number, number)).collect();
        all.iter().for_each(|connection| connection.add(Counter::Reads, 10));
        all[258].add(Counter::Writes, 5);
        assert_eq!(busiest(&clients, 0), ("0.0.1.2".to_owned(), 15, 15, 20_000));
        all.iter().for_each(|connection| clients.close(connection));
        let (address, recent, _, count) = busiest(&clients, 0);
        assert_eq!((address.as_str(), recent), ("0.0.1.2", 15));
        assert!(count <= MAX_DISCONNECTED_CLIENTS as u64);
    }

    #[test]
    fn recent_counts_expire_and_totals_outlast_connections() {
        let clients = Clients::default();
        let first = connect(&clients, 0, 1);
        first.add(Counter::Reads, 7);
        clients.tick(PERIOD_MS);
        // The number is reused before the first connection is dropped.
        connect(&clients, 0, 1).add(Counter::Reads, 3);
        clients.close(&first);
        assert_eq!(busiest(&clients, PERIOD_MS), ("0.0.0.1".to_owned(), 10, 10, 1));
        assert_eq!(busiest(&clients, 2 * PERIOD_MS), ("0.0.0.1".to_owned(), 3, 10, 1));
        assert_eq!(busiest(&clients, 3 * PERIOD_MS), ("0.0.0.1".to_owned(), 0, 10, 1));
    }
}
