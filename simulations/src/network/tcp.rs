//! Simulated TCP connections, each made of two bounded pipes that support EOF and resets. Between hosts, bytes have the
//! same delay as packets, and are held while the path is cut.

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use postroad_transport::network::{Pending, TcpListener, TcpRead, TcpStream, TcpWrite};
use tokio::{
    sync::Notify,
    time::{Instant, Sleep, sleep_until},
};

use super::{Host, SimNetwork, VirtualNetwork, bound};

/// Bytes in flight in one direction: the usual socket buffers of both ends.
const PIPE_BYTES: usize = 256 << 10;

/// The maximum number of connections that can wait to be accepted.
const BACKLOG: usize = 128;

/// The retransmission interval while a path is cut.
pub(crate) const RETRANSMIT_AFTER: Duration = Duration::from_millis(200);

/// How long a host remembers a connection that it has closed (`tcp_fin_timeout`). It resets the next keepalive after
/// that.
const FORGOTTEN_AFTER: Duration = Duration::from_mins(1);

/// Intercepts the accepting host's reads from a connection to an address.
pub(crate) type Tap = Box<dyn Fn(&VirtualNetwork, SocketAddr, Box<dyn TcpRead>) -> Box<dyn TcpRead> + Send>;

#[derive(Default)]
struct State {
    /// The data in flight, with arrival times. An empty part means EOF.
    in_flight: VecDeque<(Instant, Vec<u8>)>,
    bytes: VecDeque<u8>,
    ended: bool,
    reset: bool,
    /// Whether the writer has closed its half.
    is_shut: bool,
    /// Set once the reader has closed gracefully. From this time on, its host replies with a reset. A write makes that
    /// happen immediately.
    refused_from: Option<Instant>,
    /// For a pipe within one host, whether the buffers have space.
    local_capacity: Option<bool>,
    reader: Option<Waker>,
    writer: Option<Waker>,
    watcher: Option<Waker>,
}

/// The path from one host to another.
#[derive(Clone)]
struct Route {
    fabric: VirtualNetwork,
    from: Host,
    to: Host,
}

/// One direction of a connection; without a route both ends are on one host.
#[derive(Clone, Default)]
pub(crate) struct Pipe {
    state: Arc<Mutex<State>>,
    route: Option<Route>,
}

/// A weak reference to a pipe, used to deliver bytes and to reset the pipe when a host crashes.
#[derive(Clone)]
pub(crate) struct WeakPipe(Weak<Mutex<State>>);

impl WeakPipe {
    fn upgrade(&self) -> Option<Pipe> {
        Some(Pipe { state: self.0.upgrade()?, route: None })
    }

    pub(crate) fn reset(&self) {
        if let Some(pipe) = self.upgrade() {
            pipe.reset();
        }
    }

    /// Delivers the data whose arrival time has passed.
    pub(crate) fn arrive(&self, now: Instant) {
        let Some(pipe) = self.upgrade() else { return };
        pipe.change(|state| {
            while let Some((_, part)) = state.in_flight.pop_front_if(|(due, _)| *due <= now) {
                state.ended |= part.is_empty();
                state.bytes.extend(part);
            }
        });
    }

    /// Sets whether a pipe within one host is full and accepts no bytes.
    pub(super) fn set_full(&self, is_full: bool) {
        if let Some(pipe) = self.upgrade().filter(|pipe| pipe.lock().local_capacity == Some(is_full)) {
            pipe.change(|state| state.local_capacity = Some(!is_full));
        }
    }

    fn is_gone(&self) -> bool {
        self.0.strong_count() == 0
    }
}

impl Pipe {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends data to another host. An empty part means EOF.
    fn send(&self, route: &Route, part: Vec<u8>) {
        let due = route.fabric.arrival(route.from, route.to, part.len());
        let due = {
            let mut state = self.lock();
            let due = state.in_flight.back().map_or(due, |(last, _)| due.max(*last));
            state.in_flight.push_back((due, part));
            due
        };
        route.fabric.wake_reader(due, (route.from, route.to), WeakPipe(Arc::downgrade(&self.state)));
    }

    fn end(&self) {
        match &self.route {
            Some(route) => self.send(route, Vec::new()),
            None => self.change(|state| state.ended = true),
        }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.lock();
        change(&mut state);
        let wakers = [state.reader.take(), state.writer.take(), state.watcher.take()];
        drop(state);
        for waker in wakers.into_iter().flatten() {
            waker.wake();
        }
    }

    fn reset(&self) {
        self.change(|state| {
            state.reset = true;
            state.bytes.clear();
        });
    }
}

fn reset_error() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, "the connection was reset")
}

/// One end of a connection. Both halves share it, so that a reset or a drop affects both directions.
struct End {
    incoming: Pipe,
    outgoing: Pipe,
}

impl End {
    fn reset(&self) {
        self.incoming.reset();
        self.outgoing.reset();
    }
}

struct ReadHalf(Arc<End>);
struct WriteHalf {
    end: Arc<End>,
    forgotten: Option<Pin<Box<Sleep>>>,
    local: IpAddr,
}

impl TcpRead for ReadHalf {
    fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.incoming.lock();
        if state.reset || state.ended || !state.bytes.is_empty() {
            return Poll::Ready(Ok(()));
        }
        state.reader = Some(context.waker().clone());
        Poll::Pending
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.0.incoming.lock();
        if state.reset {
            return Err(reset_error());
        }
        if state.bytes.is_empty() {
            return if state.ended { Ok(0) } else { Err(io::ErrorKind::WouldBlock.into()) };
        }
        let count = buffer.len().min(state.bytes.len());
        let (first, second) = state.bytes.as_slices();
        let first_len = count.min(first.len());
        buffer[..first_len].copy_from_slice(&first[..first_len]);
        buffer[first_len..count].copy_from_slice(&second[..count - first_len]);
        state.bytes.drain(..count);
        let writer = state.writer.take();
        drop(state);
        if let Some(writer) = writer {
            writer.wake();
        }
        Ok(count)
    }
}

impl Drop for ReadHalf {
    fn drop(&mut self) {
        // As with a real socket, closing with bytes unread, or while more come, resets the connection.
        let incoming = &self.0.incoming;
        let is_shut = self.0.outgoing.lock().is_shut;
        let state = incoming.lock();
        let has_ended = state.ended;
        let is_empty = state.bytes.is_empty() && state.in_flight.is_empty();
        let has_unread = !state.bytes.is_empty();
        drop(state);
        if !has_ended && is_shut && is_empty {
            incoming.change(|state| state.refused_from = Some(Instant::now() + FORGOTTEN_AFTER));
        } else if !has_ended || has_unread {
            incoming.reset();
        }
    }
}

impl TcpWrite for WriteHalf {
    fn poll_write(&mut self, context: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let mut state = self.end.outgoing.lock();
        if state.reset {
            return Poll::Ready(Err(reset_error()));
        }
        if state.ended {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if let Some(from) = state.refused_from {
            drop(state);
            let now = Instant::now();
            self.end.outgoing.change(|state| state.refused_from = Some(from.min(now)));
            let offered = slices.iter().map(|slice| slice.len()).sum();
            return Poll::Ready(if from <= now { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(offered) });
        }
        let in_flight: usize = state.in_flight.iter().map(|(_, part)| part.len()).sum();
        let capacity = PIPE_BYTES.saturating_sub(state.bytes.len() + in_flight);
        if capacity == 0 || state.local_capacity == Some(false) {
            state.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        if let Some(route) = &self.end.outgoing.route {
            drop(state);
            let mut part = Vec::new();
            for slice in slices {
                part.extend_from_slice(&slice[..slice.len().min(capacity - part.len())]);
            }
            let taken = part.len();
            if taken > 0 {
                self.end.outgoing.send(route, part);
            }
            return Poll::Ready(Ok(taken));
        }
        let mut taken = 0;
        for slice in slices {
            let count = slice.len().min(capacity - taken);
            state.bytes.extend(&slice[..count]);
            taken += count;
        }
        let reader = state.reader.take();
        drop(state);
        if let Some(reader) = reader {
            reader.wake();
        }
        Poll::Ready(Ok(taken))
    }

    fn poll_shutdown(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let was_shut = std::mem::replace(&mut self.end.outgoing.lock().is_shut, true);
        if !was_shut {
            self.end.outgoing.end();
        }
        Poll::Ready(Ok(()))
    }

    fn reset(&mut self) {
        self.end.reset();
    }

    fn poll_closed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        for pipe in [&self.end.outgoing, &self.end.incoming] {
            let mut state = pipe.lock();
            if state.reset {
                return Poll::Ready(());
            }
            state.watcher = Some(context.waker().clone());
        }
        let refused_from =
            Some(self.end.outgoing.lock()).and_then(|state| state.refused_from.filter(|_| !state.is_shut));
        let Some(from) = refused_from else { return Poll::Pending };
        if from > Instant::now() {
            ready!(self.forgotten.get_or_insert_with(|| Box::pin(sleep_until(from))).as_mut().poll(context));
        }
        Poll::Ready(())
    }

    fn local_ip(&self) -> Option<IpAddr> {
        Some(self.local)
    }
}

impl Drop for WriteHalf {
    fn drop(&mut self) {
        let is_shut = self.end.outgoing.lock().is_shut;
        if !is_shut {
            // The system closes a dropped socket with an end of file after what was written.
            self.end.outgoing.end();
        }
    }
}

fn stream(local: SocketAddr, peer: SocketAddr, incoming: Pipe, outgoing: Pipe) -> TcpStream {
    let end = Arc::new(End { incoming, outgoing });
    let read = Box::new(ReadHalf(Arc::clone(&end)));
    TcpStream { peer, read, write: Box::new(WriteHalf { end, forgotten: None, local: local.ip() }) }
}

/// Connections that wait at a listening address.
#[derive(Clone, Default)]
pub(crate) struct AcceptQueue {
    waiting: Arc<Mutex<VecDeque<TcpStream>>>,
    arrived: Arc<Notify>,
    pub(super) holder: Holder,
}

impl AcceptQueue {
    pub(super) fn held_by(self, holder: Holder) -> Self {
        Self { holder, ..self }
    }
}

/// The owner of a listening socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Holder {
    #[default]
    Application,
    Worker,
    /// It stays open for the next worker.
    Supervisor,
}

/// A listening socket.
pub struct SimTcpListener {
    network: SimNetwork,
    address: SocketAddr,
    queue: AcceptQueue,
}

impl std::fmt::Debug for SimTcpListener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SimTcpListener({})", self.address)
    }
}

impl SimTcpListener {
    pub(crate) fn new(network: SimNetwork, address: SocketAddr, queue: AcceptQueue) -> Self {
        Self { network, address, queue }
    }
}

impl Drop for SimTcpListener {
    fn drop(&mut self) {
        let mut inner = self.network.fabric.lock();
        let is_kept = inner.tcp.get(&self.address).is_some_and(|bound| bound.socket.holder == Holder::Supervisor);
        if self.network.check(&inner).is_ok() && !is_kept {
            inner.tcp.remove(&self.address);
        }
    }
}

impl TcpListener for SimTcpListener {
    fn accept(&self) -> Pending<TcpStream> {
        let queue = self.queue.clone();
        Box::pin(async move {
            loop {
                let arrived = queue.arrived.notified();
                if let Some(stream) = queue.waiting.lock().unwrap_or_else(PoisonError::into_inner).pop_front() {
                    return Ok(stream);
                }
                arrived.await;
            }
        })
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// Opens a connection. Within a host, this is immediate. Otherwise it waits until the path is not cut, and then takes
/// one round trip.
pub(crate) async fn connect(network: SimNetwork, address: SocketAddr) -> io::Result<TcpStream> {
    let fabric = &network.fabric;
    let from = network.host;
    let other = Host::of(address.ip()).filter(|to| *to != from);
    if let Some(to) = other {
        while fabric.condition(from, to).cut || fabric.condition(to, from).cut {
            tokio::time::sleep(RETRANSMIT_AFTER).await;
        }
        tokio::time::sleep_until(fabric.arrival(from, to, 0)).await;
        tokio::time::sleep_until(fabric.arrival(to, from, 0)).await;
    }
    open(&network, address, other)
}

fn open(network: &SimNetwork, address: SocketAddr, other: Option<Host>) -> io::Result<TcpStream> {
    let mut inner = network.fabric.lock();
    network.check(&inner)?;
    let target = if address.ip().is_loopback() { SocketAddr::new(network.host.ip(), address.port()) } else { address };
    let Some(queue) = bound(&mut inner.tcp, target).cloned() else {
        return Err(io::Error::new(io::ErrorKind::ConnectionRefused, format!("nothing listens on {address}")));
    };
    let from = SocketAddr::new(network.host.ip(), inner.free_port(network.host));
    let route = |from, to| Route { fabric: network.fabric.clone(), from, to };
    let there = Pipe { route: other.map(|other| route(network.host, other)), ..Pipe::default() };
    let back = Pipe { route: other.map(|other| route(other, network.host)), ..Pipe::default() };
    for pipe in [&there, &back] {
        pipe.lock().local_capacity = other.is_none().then_some(true);
    }
    let hosts = [Some(network.host), Host::of(target.ip())];
    for host in hosts.into_iter().flatten() {
        let pipes = inner.pipes.entry(host).or_default();
        pipes.retain(|pipe| !pipe.is_gone());
        pipes.extend([&there, &back].map(|pipe| WeakPipe(Arc::downgrade(&pipe.state))));
    }
    let mut accepted = stream(target, from, there.clone(), back.clone());
    if let Some(tap) = &inner.tap {
        accepted.read = tap(&network.fabric, target, accepted.read);
    }
    drop(inner);
    let mut waiting = queue.waiting.lock().unwrap_or_else(PoisonError::into_inner);
    if waiting.len() >= BACKLOG {
        return Err(io::Error::new(io::ErrorKind::ConnectionRefused, format!("{address} has too many waiting")));
    }
    waiting.push_back(accepted);
    drop(waiting);
    queue.arrived.notify_one();
    Ok(stream(from, address, back, there))
}
