//! Parcels: the bytes and descriptors that one worker passes to the next. They are filed under a kind, and only the
//! owner of that kind interprets them.
//!
//! A deposit is an in-memory file followed by the descriptors of all its parcels. The file starts with a line of JSON
//! that holds the parcels' labels, followed by their bytes. Closing a socket while it is deposited resets its
//! connection.

use std::{
    io,
    net::SocketAddr,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
    time::Duration,
};

use postroad_runtime::locks::lock;
use postroad_transport::network::TcpStream;
use serde::{Deserialize, Serialize};
use socket2::SockRef;

use super::{
    channel::{memory_file, read_file},
    link::link,
    message::Note,
};
use crate::system::net::adopt_connection;

/// Descriptors, and the state that the next worker needs to continue using them.
#[derive(Debug, Default)]
pub struct Parcel {
    /// The serialized state. It carries its own version, because the next worker may run a different release.
    pub bytes: Vec<u8>,
    pub descriptors: Vec<OwnedFd>,
}

/// The bytes of a parcel whose descriptors are connections of the network port.
pub type Connections = (Vec<u8>, Vec<TcpStream>);

#[derive(Serialize, Deserialize)]
struct Label {
    length: usize,
    descriptors: Vec<Tag>,
}

#[derive(Serialize, Deserialize)]
struct Tag {
    /// Whether closing the socket would have ended its connection cleanly before the deposit. Unpacking restores that.
    ends_cleanly: bool,
    /// The peer's address, which the socket no longer reports if its connection was reset meanwhile.
    peer: Option<SocketAddr>,
}

type BorrowedParcel<'a> = (&'a [u8], Vec<(BorrowedFd<'a>, Option<SocketAddr>)>);
type Unpacked = (Vec<u8>, Vec<(OwnedFd, Option<SocketAddr>)>);

/// Leaves parcels with the supervisor. Their connections are reset if that fails, or if no worker takes them.
#[allow(clippy::needless_pass_by_value, reason = "nothing may use the descriptors afterwards")]
pub fn deposit(kind: &str, parcels: Vec<Parcel>) -> io::Result<()> {
    let borrowed = parcels.iter().map(|parcel| {
        (&parcel.bytes[..], parcel.descriptors.iter().map(|descriptor| (descriptor.as_fd(), None)).collect())
    });
    send(kind, &borrowed.collect::<Vec<_>>())
}

/// Like [`deposit`], for connections of the network port.
#[allow(clippy::needless_pass_by_value, reason = "nothing may use the connections afterwards")]
pub fn deposit_connections(kind: &str, parcels: Vec<Connections>) -> io::Result<()> {
    let borrowed = parcels.iter().map(|(bytes, connections)| {
        let sockets = connections.iter().map(|tcp| Some((tcp.write.descriptor()?, Some(tcp.peer))));
        Some((&bytes[..], sockets.collect::<Option<_>>()?))
    });
    let complete: Vec<BorrowedParcel<'_>> = borrowed.flatten().collect();
    send(kind, &complete)?;
    match parcels.len() - complete.len() {
        0 => Ok(()),
        lost => Err(io::Error::other(format!("{lost} connections are not backed by a socket on this host"))),
    }
}

fn send(kind: &str, parcels: &[BorrowedParcel<'_>]) -> io::Result<()> {
    if parcels.is_empty() {
        return Ok(());
    }
    let file = pack(parcels)?;
    let link = link().ok_or_else(|| io::Error::other("this process has no supervisor to keep its connections open"))?;
    let others = parcels.iter().flat_map(|(_, descriptors)| descriptors).map(|(descriptor, _)| *descriptor);
    let descriptors: Vec<_> = [file.as_fd()].into_iter().chain(others).collect();
    link.send(&Note::Deposit { kind: kind.to_owned() }, &descriptors)
}

fn pack(parcels: &[BorrowedParcel<'_>]) -> io::Result<OwnedFd> {
    let tag = |(descriptor, peer): &(BorrowedFd<'_>, Option<SocketAddr>)| {
        let socket = SockRef::from(descriptor);
        let ends_cleanly = matches!(socket.linger(), Ok(None)) && socket.set_linger(Some(Duration::ZERO)).is_ok();
        Tag { ends_cleanly, peer: *peer }
    };
    let labels =
        parcels.iter().map(|(bytes, all)| Label { length: bytes.len(), descriptors: all.iter().map(tag).collect() });
    let labels = serde_json::to_vec(&labels.collect::<Vec<_>>())?;
    memory_file([&labels[..], b"\n"].into_iter().chain(parcels.iter().map(|(bytes, _)| *bytes)))
}

fn unpack(descriptors: Vec<OwnedFd>) -> io::Result<Vec<Unpacked>> {
    let cut = || io::Error::other("the handover data is incomplete");
    let mut descriptors = descriptors.into_iter();
    let content = read_file(descriptors.next().ok_or_else(cut)?)?;
    let end = content.iter().position(|byte| *byte == b'\n').ok_or_else(cut)?;
    let labels: Vec<Label> = serde_json::from_slice(&content[..end])?;
    let mut rest = &content[end + 1..];
    let mut parcels = Vec::with_capacity(labels.len());
    for label in labels {
        let bytes = rest.split_off(..label.length).ok_or_else(cut)?;
        let own = label.descriptors.into_iter().map(|Tag { ends_cleanly, peer }| {
            let descriptor = descriptors.next().ok_or_else(cut)?;
            if ends_cleanly {
                SockRef::from(&descriptor).set_linger(None)?;
            }
            Ok((descriptor, peer))
        });
        parcels.push((bytes.to_vec(), own.collect::<io::Result<_>>()?));
    }
    Ok(parcels)
}

fn receive(kind: &str) -> Vec<Unpacked> {
    let Some(link) = link() else { return Vec::new() };
    let deposits: Vec<_> = lock(&link.inventory).unused.parcels.extract_if(.., |(known, _)| known == kind).collect();
    if !deposits.is_empty() {
        // Do this before using them. After a crash, the next worker must not get the same connections with stale
        // counters.
        link.notify(&Note::Taken { kind: kind.to_owned() });
    }
    let unpacked = deposits.into_iter().filter_map(|(_, descriptors)| {
        unpack(descriptors).inspect_err(|error| tracing::error!(kind, %error, "could not take over connections")).ok()
    });
    unpacked.flatten().collect()
}

/// Takes the parcels that earlier workers deposited under this kind, in order. Each parcel is returned only once.
pub fn take(kind: &str) -> Vec<Parcel> {
    let parcel = |(bytes, all): Unpacked| Parcel {
        bytes,
        descriptors: all.into_iter().map(|(descriptor, _)| descriptor).collect(),
    };
    receive(kind).into_iter().map(parcel).collect()
}

/// Like [`take`], for connections of the network port. They are registered with the current tokio runtime.
pub fn take_connections(kind: &str) -> Vec<Connections> {
    let adopt = |(socket, peer): (OwnedFd, Option<SocketAddr>)| {
        adopt_connection(socket, peer.ok_or_else(|| io::Error::other("not a TCP connection"))?)
    };
    let parcels = receive(kind).into_iter().filter_map(|(bytes, sockets)| {
        let connections = sockets.into_iter().map(adopt).collect::<io::Result<_>>();
        Some((
            bytes,
            connections.inspect_err(|error| tracing::error!(kind, %error, "could not take over a connection")).ok()?,
        ))
    });
    parcels.collect()
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read as _, Write as _},
        net::{TcpListener, TcpStream},
    };

    use super::*;

    #[test]
    fn connection_is_reset_unless_the_next_worker_takes_it_over() {
        for is_taken in [true, false] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (socket, peer) = listener.accept().unwrap();
            let file = pack(&[(b"a\nb", Vec::new()), (b"", vec![(socket.as_fd(), Some(peer))])]).unwrap();
            if is_taken {
                let mut parcels = unpack(vec![file, socket.into()]).unwrap();
                assert_eq!((&parcels[0].0[..], parcels[0].1.len(), parcels[1].1[0].1), (&b"a\nb"[..], 0, Some(peer)));
                TcpStream::from(parcels[1].1.remove(0).0).write_all(b"last").unwrap();
            } else {
                drop(socket);
            }
            let read = client.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
            assert_eq!(read, if is_taken { Ok(4) } else { Err(io::ErrorKind::ConnectionReset) });
        }
    }
}
