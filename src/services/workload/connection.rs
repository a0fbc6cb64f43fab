//! Line-based message connections between the node, a keeper, and the processes that the keeper starts.

use std::io::{self, BufRead, Write};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    net::{SendFlags, send},
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncBufReadExt, BufReader, Lines},
    net::{
        UnixStream,
        unix::{OwnedReadHalf, OwnedWriteHalf},
    },
};

use super::message::{line, read};

/// The receiving half of a connection.
#[derive(Debug)]
pub(super) struct Incoming(Lines<BufReader<OwnedReadHalf>>);

/// The sending half of a connection.
#[derive(Debug)]
pub(super) struct Outgoing(OwnedWriteHalf);

/// Splits a connection into its two halves.
pub(super) fn split(stream: UnixStream) -> (Incoming, Outgoing) {
    let (read, write) = stream.into_split();
    (Incoming(BufReader::new(read).lines()), Outgoing(write))
}

/// Sends a message, blocking until it is written.
pub(super) fn send_blocking(mut to: impl Write, message: &impl Serialize) -> io::Result<()> {
    to.write_all(line(message).as_bytes())
}

/// Blocks until a message arrives or the peer closes the connection.
pub(super) fn receive_blocking<T: DeserializeOwned>(from: &mut impl BufRead) -> io::Result<T> {
    let mut line = String::new();
    from.read_line(&mut line)?;
    read(&line).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

impl Incoming {
    /// Returns the next message, or `None` once the peer has closed the connection. Unknown messages from newer
    /// releases are skipped.
    pub(super) async fn next<T: DeserializeOwned>(&mut self) -> Option<T> {
        while let Ok(Some(line)) = self.0.next_line().await {
            if let Some(message) = read(&line) {
                return Some(message);
            }
        }
        None
    }
}

impl Outgoing {
    /// Sends a message without blocking.
    ///
    /// # Errors
    /// Fails if the peer has closed the connection, or if the socket buffer is full because the peer is not reading.
    pub(super) fn send(&self, message: &impl Serialize) -> io::Result<()> {
        // Bypass tokio, which rejects the first write on a connection until it has polled for readiness.
        send(self.0.as_ref(), line(message).as_bytes(), SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?;
        Ok(())
    }

    /// Returns whether the peer has closed the connection.
    pub(super) fn is_closed(&self) -> bool {
        let mut connection = [PollFd::new(self.0.as_ref(), PollFlags::empty())];
        let _ = poll(&mut connection, Some(&Timespec::default()));
        connection[0].revents().contains(PollFlags::HUP)
    }
}
