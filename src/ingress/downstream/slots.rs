//! Enforces the connection limits of one port, and closes idle connections to make space for new clients.
//!
//! Requests never touch this table. It is scanned only when a limit is reached, and one scan yields the order in which
//! the next connections are closed. A connection that becomes idle later is newer than all of those.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use postroad_actors::workload::routing::ingress_load::IngressLoad;
use postroad_cluster::limits::REPORT_STALE;
use postroad_host::{
    config::http::HttpLimits,
    system::limiter::{Limiter, network},
};
use postroad_runtime::locks::lock;
use rustix::process::{Resource, getrlimit};

use super::{
    activity::coarse_now,
    admission::Overload,
    client::Client,
    connection_slot::{ConnectionSlot, FIRST_REQUEST_GRACE},
};
use crate::held_bytes;

/// A client's connection limit is this multiple of its request limit, because browsers keep idle connections open.
const CONNECTIONS_PER_REQUEST: usize = 2;

/// The limits on surplus connections, in total and per client. A surplus connection exceeds a regular limit and is
/// accepted only to receive an error response. Each costs a file descriptor and possibly a handshake, so further
/// connections are closed immediately.
const OVERFLOW_MAX: usize = 500;
const OVERFLOW_PER_CLIENT_MAX: usize = 100;

/// The pause between two scans, for each open connection. It limits scanning to a few percent of one thread while a
/// port is full of active connections.
const SCAN_PAUSE_PER_CONNECTION: Duration = Duration::from_micros(2);

/// How many idle connections are closed when the process runs out of file descriptors. The new client's request needs
/// some too.
const CLOSED_PER_SHORTAGE: usize = 16;

/// An overload is reported once it has lasted this long, and ends when it has not been seen for this long.
const OVERLOAD_TIME: Duration = Duration::from_secs(5);

/// The number of listed connections on all ports, which share the process's file descriptors.
static LISTED: AtomicUsize = AtomicUsize::new(0);

/// The client's network, and the connection's sequence number.
type Key = (IpAddr, u64);

pub(crate) struct PortSlots {
    address: SocketAddr,
    connections_max: usize,
    /// Idle connections may use three quarters of the file descriptors. Requests, links and the store need the rest.
    listed_max: usize,
    /// Counts the connections that are within the limits.
    served: Arc<Limiter>,
    /// Counts the connections that only receive an error because they exceed a limit.
    surplus: Arc<Limiter>,
    table: Mutex<Table>,
    shortage: Mutex<Option<Shortage>>,
}

/// The connections that speak HTTP. An upgraded connection, such as a WebSocket, is not listed and is never closed.
#[derive(Default)]
struct Table {
    open: BTreeMap<Key, Entry>,
    last_number: u64,
    /// The connections that were idle at the last scan and since when, with the oldest last.
    idle: Vec<(Duration, Key)>,
    next_scan: Option<Instant>,
}

struct Entry {
    client: Arc<Client>,
    opened: Duration,
}

/// Keeps a connection in the table until it is dropped.
pub(crate) struct Listed {
    slots: Arc<PortSlots>,
    key: Key,
}

/// A period in which the port could not serve new clients.
struct Shortage {
    began: Instant,
    seen: Instant,
    /// The error from `accept`, or `None` if the connection limit was reached.
    error: Option<String>,
}

impl Entry {
    /// Clients do not retry their first request, so a new connection counts as idle only after a grace period.
    fn idle_since(&self) -> Option<Duration> {
        let activity = &self.client.activity;
        activity.is_idle().then(|| activity.last_used().unwrap_or(self.opened + FIRST_REQUEST_GRACE))
    }
}

impl Table {
    fn oldest_idle(&mut self) -> Option<Key> {
        loop {
            while let Some(&(since, key)) = self.idle.last() {
                if self.open.get(&key).and_then(Entry::idle_since) == Some(since) {
                    return Some(key);
                }
                self.idle.pop();
            }
            if self.next_scan.is_some_and(|next| Instant::now() < next) {
                return None;
            }
            let now = coarse_now();
            let idle = self.open.iter().filter_map(|(key, entry)| Some((entry.idle_since()?, *key)));
            self.idle = idle.filter(|(since, _)| *since <= now).collect();
            self.idle.sort_unstable_by_key(|(since, (_, number))| Reverse((*since, *number)));
            self.next_scan = Some(Instant::now() + SCAN_PAUSE_PER_CONNECTION * self.open.len() as u32);
            if self.idle.is_empty() {
                return None;
            }
        }
    }

    /// Considers only connections that have carried a request. A client that just opens connections gets an error.
    fn oldest_idle_of(&self, peer: IpAddr) -> Option<Key> {
        let own = self.open.range((network(peer), 0)..=(network(peer), u64::MAX));
        let idle = own.filter(|(_, entry)| entry.client.activity.is_idle());
        let oldest = idle.filter_map(|(key, entry)| Some((entry.client.activity.last_used()?, *key))).min();
        oldest.map(|(_, key)| key)
    }
}

impl PortSlots {
    pub(crate) fn new(address: SocketAddr, limits: &HttpLimits) -> Arc<Self> {
        let descriptors = getrlimit(Resource::Nofile).current.map_or(usize::MAX, |limit| limit as usize);
        Arc::new(Self {
            address,
            connections_max: limits.connections,
            listed_max: descriptors / 4 * 3,
            served: Limiter::new(limits.connections, limits.client_requests * CONNECTIONS_PER_REQUEST),
            surplus: Limiter::new(OVERFLOW_MAX, OVERFLOW_PER_CLIENT_MAX),
            table: Mutex::default(),
            shortage: Mutex::default(),
        })
    }

    /// Counts a connection as served or, failing that, as surplus. Returns `None` if both limits are reached.
    pub(super) fn acquire(&self, peer: IpAddr, is_proxy: bool) -> Option<ConnectionSlot> {
        while LISTED.load(Ordering::Relaxed) >= self.listed_max {
            if !self.evict(Table::oldest_idle) {
                break;
            }
        }
        loop {
            if let Some(permit) = self.served.acquire(peer, is_proxy) {
                return Some(ConnectionSlot::new(permit, None));
            }
            // A proxy has no limit of its own, so only the node's limit can have stopped it.
            let overload = if is_proxy || self.served.is_full() { Overload::Node } else { Overload::Client };
            let has_evicted = match overload {
                Overload::Node => self.evict(Table::oldest_idle),
                Overload::Client => self.evict(|table| table.oldest_idle_of(peer)),
            };
            if !has_evicted {
                if overload == Overload::Node {
                    self.record_shortage(None, Instant::now());
                }
                return Some(ConnectionSlot::new(self.surplus.acquire(peer, is_proxy)?, Some(overload)));
            }
        }
    }

    /// Lets a connection be closed for a new client whenever it is idle.
    pub(super) fn list(self: &Arc<Self>, client: &Arc<Client>) -> Listed {
        let entry = Entry { client: Arc::clone(client), opened: coarse_now() };
        let mut table = lock(&self.table);
        table.last_number += 1;
        let key = (network(client.address), table.last_number);
        table.open.insert(key, entry);
        LISTED.fetch_add(1, Ordering::Relaxed);
        Listed { slots: Arc::clone(self), key }
    }

    /// Handles a failed `accept`, which usually means that no file descriptor is free. Returns whether idle connections
    /// were closed to free some.
    pub(super) fn recover_from(&self, error: &io::Error) -> bool {
        let closed = (0..CLOSED_PER_SHORTAGE).take_while(|_| self.evict(Table::oldest_idle)).count();
        if closed == 0 {
            self.record_shortage(Some(error.to_string()), Instant::now());
        }
        closed > 0
    }

    fn evict(&self, choose: impl FnOnce(&mut Table) -> Option<Key>) -> bool {
        let chosen = choose(&mut lock(&self.table));
        let Some(key) = chosen else { return false };
        // A connection that has just ended has freed its slot itself.
        if let Some(entry) = self.unlist(key) {
            entry.client.place.evict();
        }
        true
    }

    fn unlist(&self, key: Key) -> Option<Entry> {
        let entry = lock(&self.table).open.remove(&key)?;
        LISTED.fetch_sub(1, Ordering::Relaxed);
        Some(entry)
    }

    fn record_shortage(&self, error: Option<String>, now: Instant) {
        let mut shortage = lock(&self.shortage);
        // Without new clients, only the node's reports notice that the port is still full.
        let current = shortage.as_ref().filter(|shortage| now - shortage.seen <= REPORT_STALE);
        let began = current.map_or(now, |shortage| shortage.began);
        *shortage = Some(Shortage { began, seen: now, error });
    }

    fn overload(&self, now: Instant) -> Option<String> {
        if self.served.is_full() && lock(&self.table).oldest_idle().is_none() {
            self.record_shortage(None, now);
        }
        let mut shortage = lock(&self.shortage);
        if shortage.as_ref().is_some_and(|shortage| now - shortage.seen > OVERLOAD_TIME) {
            *shortage = None;
        }
        let Shortage { began, seen, error } = shortage.as_ref()?;
        if *seen - *began < OVERLOAD_TIME {
            return None;
        }
        let Self { address, connections_max, .. } = self;
        Some(match error {
            Some(error) => format!("{address} cannot accept new clients: {error}"),
            None => format!(
                "{address} rejects new clients, because all {connections_max} connections are active \
                 (http.connections_max)"
            ),
        })
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.slots.unlist(self.key);
    }
}

/// The slots of all ports.
pub(crate) struct Load(pub(crate) Vec<Arc<PortSlots>>);

impl IngressLoad for Load {
    fn overload(&self) -> Option<String> {
        self.0.iter().find_map(|slots| slots.overload(Instant::now()))
    }

    fn buffered_bytes(&self) -> u64 {
        held_bytes::total()
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use crate::downstream::client::tests::{LIMITS, client_in};

    struct Connection {
        client: Arc<Client>,
        _listed: Listed,
    }

    /// A port for four connections, and for two from each client.
    fn port() -> Arc<PortSlots> {
        PortSlots::new(SocketAddr::from(([0, 0, 0, 0], 80)), &HttpLimits { connections: 4, ..LIMITS })
    }

    /// Waits until the coarse clock has advanced, which also ends the pause between scans.
    fn tick() {
        let before = coarse_now();
        loop {
            thread::sleep(Duration::from_millis(1));
            if coarse_now() != before {
                return;
            }
        }
    }

    /// Opens a connection from 192.0.2.`host`, and starts a request on it.
    fn connect(slots: &Arc<PortSlots>, host: u8) -> Result<Connection, Overload> {
        tick();
        let address = IpAddr::from([192, 0, 2, host]);
        let slot = slots.acquire(address, false).unwrap();
        if let Some(overload) = slot.overload {
            return Err(overload);
        }
        let client = Arc::new(client_in(address, slot));
        client.activity.begin_request();
        Ok(Connection { _listed: slots.list(&client), client })
    }

    fn finish(connection: &Connection) {
        tick();
        connection.client.activity.end_request();
    }

    fn evicted(connections: &[Connection]) -> Vec<bool> {
        connections.iter().map(|connection| connection.client.place.is_evicted()).collect()
    }

    #[test]
    fn full_port_closes_the_connection_that_has_been_idle_longest() {
        let slots = port();
        let old = [1, 2, 3, 4].map(|host| connect(&slots, host).unwrap());
        assert_eq!(connect(&slots, 5).err(), Some(Overload::Node));
        for index in [2, 1, 3] {
            finish(&old[index]);
        }
        let _fifth = connect(&slots, 5).unwrap();
        assert_eq!(evicted(&old), [false, false, true, false]);

        // The next connection in line is used again after the scan.
        old[1].client.activity.begin_request();
        finish(&old[1]);
        let _sixth = connect(&slots, 6).unwrap();
        assert_eq!(evicted(&old), [false, false, true, true]);

        // The client has not received the end of its response.
        old[1].client.activity.begin_chunk();
        assert_eq!(connect(&slots, 7).err(), Some(Overload::Node));
        old[1].client.activity.end_chunk();
        let _seventh = connect(&slots, 7).unwrap();
        assert_eq!(evicted(&old), [false, true, true, true]);
    }

    #[test]
    fn client_at_its_limit_loses_only_its_own_idle_connections() {
        let slots = port();
        let old = [1, 2, 2].map(|host| connect(&slots, host).unwrap());
        finish(&old[0]);
        assert_eq!(connect(&slots, 2).err(), Some(Overload::Client));
        finish(&old[2]);
        assert!(connect(&slots, 2).is_ok());
        assert_eq!(evicted(&old), [false, false, true]);
    }

    #[test]
    fn only_a_lasting_overload_is_reported() {
        let slots = port();
        let start = Instant::now();
        let is_reported = |seconds| slots.overload(start + Duration::from_secs(seconds)).is_some();
        let active = [1, 2, 3, 4].map(|host| connect(&slots, host).unwrap());
        assert_eq!([0, 2, 8].map(is_reported), [false, false, true]);
        finish(&active[0]);
        tick();
        assert_eq!([12, 16].map(is_reported), [true, false], "a port with an idle connection is not overloaded");
    }
}
