//! Listeners and locks that outlive a worker, because the supervisor holds a duplicate of each descriptor.
//!
//! Each descriptor has a key. A worker first tries to claim the descriptor that an earlier worker left under that key.
//! If there is none, it creates a new descriptor and sends a duplicate to the supervisor.
//!
//! Duplicates share their options, such as `O_NONBLOCK`, so the supervisor never changes any options.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
};

use postroad_runtime::locks::lock;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;

use super::{
    link::{Link, link},
    message::Note,
};

/// The listen backlog, which also queues connections while no worker is running. The kernel caps it at
/// `net.core.somaxconn`.
pub(crate) const BACKLOG: i32 = 4_096;

/// Stands for the network namespace of this process.
pub(crate) const OWN_NAMESPACE: u64 = 0;

/// A guard that makes the supervisor hold its copy of a descriptor. If the guard is dropped while the worker is
/// starting or handing over, the supervisor keeps the copy for whoever claims it next.
#[derive(Debug)]
#[must_use = "the supervisor closes its copy when this is dropped"]
pub struct Keeping(Option<KeptDescriptor>);

#[derive(Debug)]
struct KeptDescriptor {
    /// The number under which the supervisor holds its copy.
    id: u64,
    key: String,
    /// The guard's own copy, which returns to the worker's unused descriptors when the guard is dropped.
    descriptor: OwnedFd,
    is_claimed: bool,
}

impl Keeping {
    /// A guard that keeps nothing.
    pub(crate) const NOTHING: Self = Self(None);

    /// Whether the supervisor has kept the descriptor open since an earlier worker used it.
    #[doc(hidden)]
    pub fn is_claimed(&self) -> bool {
        self.0.as_ref().is_some_and(|kept| kept.is_claimed)
    }

    /// Keeps the descriptor open permanently, both in the supervisor and in this process. Returns whether a supervisor
    /// holds it.
    pub(crate) fn keep_permanently(mut self) -> bool {
        let Some(kept) = self.0.take() else { return false };
        std::mem::forget(kept);
        true
    }
}

impl Drop for Keeping {
    fn drop(&mut self) {
        let Some(KeptDescriptor { id, key, descriptor, .. }) = self.0.take() else { return };
        let Some(link) = link() else { return };
        let mut inventory = lock(&link.inventory);
        inventory.unused.kept.insert(id, (key, descriptor));
        if inventory.is_settled {
            link.close(&mut inventory, id);
        }
    }
}

/// Whether a descriptor that is dropped at this moment stays open for the next worker.
pub fn outlasts_this_worker() -> bool {
    link().is_some_and(|link| !lock(&link.inventory).is_settled)
}

/// Takes the descriptor with this key, if the supervisor holds one that nothing in this worker uses.
pub(crate) fn claim(key: &str) -> io::Result<Option<(OwnedFd, Keeping)>> {
    let Some(link) = link() else { return Ok(None) };
    let mut inventory = lock(&link.inventory);
    let unused = &mut inventory.unused.kept;
    let found = unused.iter().find(|(_, (known, _))| known == key);
    let Some((&id, (_, descriptor))) = found else { return Ok(None) };
    // The copy is made first, so that the descriptor can still be claimed after an error.
    let copy = descriptor.try_clone()?;
    let Some((key, descriptor)) = unused.remove(&id) else { return Ok(None) };
    let keeping = Keeping(Some(KeptDescriptor { id, key, descriptor, is_claimed: true }));
    Ok(Some((copy, keeping)))
}

/// Sends the supervisor a copy of a new descriptor, to hold under this key.
pub(crate) fn keep(key: &str, descriptor: BorrowedFd<'_>) -> io::Result<Keeping> {
    let Some(link) = link() else { return Ok(Keeping::NOTHING) };
    let copy = descriptor.try_clone_to_owned()?;
    let mut inventory = lock(&link.inventory);
    inventory.last_id += 1;
    let id = inventory.last_id;
    link.send(&Note::Keep { id, key: key.to_owned() }, &[descriptor])?;
    Ok(Keeping(Some(KeptDescriptor { id, key: key.to_owned(), descriptor: copy, is_claimed: false })))
}

/// Claims the descriptor that an earlier worker left under this key, or creates a new one with `make`.
pub fn descriptor(key: &str, make: impl Fn() -> io::Result<OwnedFd>) -> io::Result<(OwnedFd, Keeping)> {
    if let Some(found) = claim(key)? {
        return Ok(found);
    }
    let created = make()?;
    let keeping = keep(key, created.as_fd())?;
    Ok((created, keeping))
}

/// The socket that an earlier worker had on this address in this network namespace, or else a new one from `bind`.
pub(crate) fn socket(
    protocol: &str,
    namespace: u64,
    address: SocketAddr,
    bind: impl Fn() -> io::Result<Socket>,
) -> io::Result<(Socket, Keeping)> {
    // The keys of all sockets on one port begin with this prefix, whatever their IP address.
    let port_prefix = format!("{protocol} {namespace} {} ", address.port());
    let key = format!("{port_prefix}{address}");
    let (socket, keeping) = descriptor(&key, || bind_with_retry(&port_prefix, &bind).map(OwnedFd::from))?;
    Ok((socket.into(), keeping))
}

/// Binds a socket. If its port is in use, this closes the unused sockets on that port and tries once more.
///
/// The port may be held by a socket that the supervisor has yet to close, or by one for an address that the
/// configuration had before.
fn bind_with_retry(port_prefix: &str, bind: impl Fn() -> io::Result<Socket>) -> io::Result<Socket> {
    let bound = bind();
    let is_in_use = bound.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
    if is_in_use && let Some(link) = link() {
        close_unused_on_port(link, port_prefix);
        link.sync();
        return bind();
    }
    bound
}

/// Closes the unused sockets whose keys begin with `port_prefix`, here and in the supervisor.
fn close_unused_on_port(link: &Link, port_prefix: &str) {
    let mut inventory = lock(&link.inventory);
    let mut on_port = Vec::new();
    for (id, (key, _)) in &inventory.unused.kept {
        if key.starts_with(port_prefix) {
            on_port.push(*id);
        }
    }
    for id in on_port {
        link.close(&mut inventory, id);
    }
}

/// Listens on a TCP address. It must be called within a tokio runtime.
pub fn tcp(address: SocketAddr) -> io::Result<(TcpListener, Keeping)> {
    let (socket, keeping) = socket("tcp", OWN_NAMESPACE, address, || {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        Ok(socket)
    })?;
    // The last worker may have used this socket for a link, which sets `SO_LINGER` to zero. Accepted connections would
    // inherit that, and be reset when they are closed.
    socket.set_linger(None)?;
    Ok((TcpListener::from_std(socket.into())?, keeping))
}

/// The UDP socket that an earlier worker had on this address, or else a new one from `bind`.
pub fn udp(
    address: SocketAddr,
    bind: impl Fn(SocketAddr) -> io::Result<UdpSocket>,
) -> io::Result<(UdpSocket, Keeping)> {
    let (socket, keeping) = socket("udp", OWN_NAMESPACE, address, || bind(address).map(Socket::from))?;
    Ok((socket.into(), keeping))
}
