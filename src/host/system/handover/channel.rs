//! Passes messages and file descriptors between two processes over a Unix socket pair.
//!
//! A message is JSON of any size with any number of descriptors. It spans one or more packets, and the first byte of
//! each packet identifies the packet's type.

use std::{
    fs::File,
    io::{self, IoSlice, IoSliceMut, Write as _},
    mem::{self, MaybeUninit},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::fs::FileExt as _,
    },
    sync::Mutex,
    time::Duration,
};

use postroad_runtime::locks::lock;
use rustix::{
    cmsg_space,
    fs::{MemfdFlags, memfd_create},
    io::{Errno, retry_on_intr},
    net::{
        AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
        SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
        sockopt::{Timeout, set_socket_timeout},
    },
};
use serde::{Serialize, de::DeserializeOwned};

/// The kernel's `SCM_MAX_FD`.
const PACKET_DESCRIPTORS_MAX: usize = 253;

/// Longer messages are sent in an in-memory file, so that no message can fill the socket's buffer.
const INLINE_BYTES_MAX: usize = 4 << 10;

/// The packet contains only descriptors, and more packets follow.
const MORE: u8 = b'+';
/// The message follows in this packet.
const INLINE: u8 = b'=';
/// The message is in a file, which is passed as the last descriptor.
const IN_FILE: u8 = b'@';

/// One end of a channel.
#[derive(Debug)]
pub struct Channel {
    socket: OwnedFd,
    /// Keeps the packets of a message together.
    sending: Mutex<()>,
    partial: Mutex<Partial>,
}

/// What has arrived of a message so far.
#[derive(Debug, Default)]
struct Partial {
    descriptors: Vec<OwnedFd>,
    /// Whether the kernel dropped some descriptors because this process reached its open file limit.
    is_cut: bool,
}

/// The result of a read.
#[derive(Debug)]
pub enum Received<T> {
    Message(T, Vec<OwnedFd>),
    /// A message from a newer release, or a message that lost descriptors. Its remaining descriptors are closed.
    Unreadable(String),
    /// No complete message has arrived yet.
    Nothing,
    /// The other process has exited, and all of its messages have been read.
    Closed,
}

impl Channel {
    /// A channel, and the socket for its other end.
    pub fn pair() -> io::Result<(Self, OwnedFd)> {
        let (ours, theirs) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        Ok((Self::new(ours), theirs))
    }

    pub fn new(socket: OwnedFd) -> Self {
        Self { socket, sending: Mutex::default(), partial: Mutex::default() }
    }

    /// Sets a timeout, after which [`Self::send`] fails if the other process is not reading.
    pub fn limit_sending(&self, timeout: Duration) -> io::Result<()> {
        Ok(set_socket_timeout(&self.socket, Timeout::Send, Some(timeout))?)
    }

    /// Sends a message. Once this returns, the message and its descriptors survive even if this process exits.
    pub fn send(&self, message: &impl Serialize, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let text = serde_json::to_vec(message)?;
        let file = (text.len() > INLINE_BYTES_MAX).then(|| memory_file([&text[..]])).transpose()?;
        let all: Vec<_> = descriptors.iter().copied().chain(file.as_ref().map(AsFd::as_fd)).collect();
        let mut packets = all.chunks(PACKET_DESCRIPTORS_MAX);
        let last = packets.next_back().unwrap_or_default();
        let _guard = lock(&self.sending);
        packets.try_for_each(|some| self.send_packet(MORE, &[], some))?;
        if file.is_some() { self.send_packet(IN_FILE, &[], last) } else { self.send_packet(INLINE, &text, last) }
    }

    fn send_packet(&self, kind: u8, text: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(PACKET_DESCRIPTORS_MAX))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !descriptors.is_empty() {
            let fits = control.push(SendAncillaryMessage::ScmRights(descriptors));
            assert!(fits, "the buffer fits the largest packet");
        }
        let kind = [kind];
        let slices = [IoSlice::new(&kind), IoSlice::new(text)];
        retry_on_intr(|| sendmsg(&self.socket, &slices, &mut control, SendFlags::NOSIGNAL))?;
        Ok(())
    }

    /// Waits for the next message.
    pub fn receive<T: DeserializeOwned>(&self) -> Received<T> {
        self.read(RecvFlags::empty())
    }

    /// The next message, if it has arrived.
    pub fn try_receive<T: DeserializeOwned>(&self) -> Received<T> {
        self.read(RecvFlags::DONTWAIT)
    }

    fn read<T: DeserializeOwned>(&self, flags: RecvFlags) -> Received<T> {
        let mut partial = lock(&self.partial);
        let mut packet = [0; 1 + INLINE_BYTES_MAX];
        loop {
            let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(PACKET_DESCRIPTORS_MAX))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let flags = flags | RecvFlags::CMSG_CLOEXEC;
            let read = match recvmsg(&self.socket, &mut [IoSliceMut::new(&mut packet)], &mut control, flags) {
                Ok(read) if read.bytes > 0 => read,
                // If the peer exits with unread messages, we get one reset, and can then still read what it sent.
                Err(Errno::INTR | Errno::CONNRESET) => continue,
                Err(Errno::AGAIN) => return Received::Nothing,
                Ok(_) | Err(_) => return Received::Closed,
            };
            partial.is_cut |= read.flags.contains(ReturnFlags::CTRUNC);
            for message in control.drain() {
                if let RecvAncillaryMessage::ScmRights(descriptors) = message {
                    partial.descriptors.extend(descriptors);
                }
            }
            if packet[0] != MORE {
                let complete = mem::take(&mut *partial).finish(packet[0], &packet[1..read.bytes]);
                return complete.unwrap_or_else(|error| Received::Unreadable(error.to_string()));
            }
        }
    }
}

impl Partial {
    fn finish<T: DeserializeOwned>(mut self, kind: u8, text: &[u8]) -> io::Result<Received<T>> {
        if self.is_cut {
            return Err(io::Error::other("this process has reached its open file limit"));
        }
        let message = match self.descriptors.pop_if(|_| kind == IN_FILE) {
            Some(file) => serde_json::from_slice(&read_file(file)?)?,
            None => serde_json::from_slice(text)?,
        };
        Ok(Received::Message(message, self.descriptors))
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Creates an anonymous in-memory file that contains these parts.
pub(super) fn memory_file<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> io::Result<OwnedFd> {
    let mut file = io::BufWriter::new(File::from(memfd_create("postroad-handover", MemfdFlags::CLOEXEC)?));
    parts.into_iter().try_for_each(|part| file.write_all(part))?;
    Ok(file.into_inner()?.into())
}

/// Reads an entire in-memory file. The file offset is shared with other processes, so it is neither used nor moved.
pub(super) fn read_file(file: OwnedFd) -> io::Result<Vec<u8>> {
    let file = File::from(file);
    let mut bytes = vec![0; file.metadata()?.len() as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_any_size_arrive_after_sender_closes_with_unread_input() {
        let (receiver, other) = Channel::pair().unwrap();
        let sender = Channel::new(other);
        let files: Vec<_> = (0..=u8::MAX).map(|number| memory_file([&[number][..]]).unwrap()).collect();
        let borrowed: Vec<_> = files.iter().map(AsFd::as_fd).collect();
        let cases = [(0, 0), (INLINE_BYTES_MAX - 2, 1), (INLINE_BYTES_MAX - 1, 253), (1, 254), (1 << 20, 0)];
        assert!(matches!(receiver.try_receive::<String>(), Received::Nothing));
        for (bytes, count) in cases {
            sender.send(&"a".repeat(bytes), &borrowed[..count]).unwrap();
        }
        sender.send(&7, &borrowed[..1]).unwrap();
        receiver.send(&"unread", &[]).unwrap();
        drop(sender);
        for (bytes, count) in cases {
            let Received::Message(text, descriptors) = receiver.receive::<String>() else { panic!("{bytes} {count}") };
            let numbers: Vec<_> =
                descriptors.into_iter().map(|file| usize::from(read_file(file).unwrap()[0])).collect();
            assert_eq!((text.len(), numbers), (bytes, (0..count).collect()));
        }
        assert!(matches!(receiver.receive::<String>(), Received::Unreadable(_)));
        assert!(matches!(receiver.receive::<String>(), Received::Closed));
    }
}
