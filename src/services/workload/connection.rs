//! The connections between a node, a keeper and the processes that it starts: messages as lines, both ways.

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

/// The messages that come in.
#[derive(Debug)]
pub(super) struct Incoming(Lines<BufReader<OwnedReadHalf>>);

/// The way out for messages.
#[derive(Debug)]
pub(super) struct Outgoing(OwnedWriteHalf);

/// Both directions of a connection.
pub(super) fn split(stream: UnixStream) -> (Incoming, Outgoing) {
    let (read, write) = stream.into_split();
    (Incoming(BufReader::new(read).lines()), Outgoing(write))
}

/// Sends a message, and waits until there is room for it.
pub(super) fn say(mut to: impl Write, message: &impl Serialize) -> io::Result<()> {
    to.write_all(line(message).as_bytes())
}

/// Waits for what the other side says, or for its end.
pub(super) fn hear<T: DeserializeOwned>(from: &mut impl BufRead) -> io::Result<T> {
    let mut line = String::new();
    from.read_line(&mut line)?;
    read(&line).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

impl Incoming {
    /// The next message; nothing once the other side has ended. What only newer releases know is left out.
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
    /// Sends a message without ever waiting.
    ///
    /// # Errors
    /// When the other side has ended, or has left so much unread that no more fits into the socket.
    pub(super) fn send(&self, message: &impl Serialize) -> io::Result<()> {
        // Not by tokio, which refuses the first message of a connection before it has waited for it.
        send(self.0.as_ref(), line(message).as_bytes(), SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?;
        Ok(())
    }

    /// Whether the other side has ended.
    pub(super) fn is_closed(&self) -> bool {
        let mut connection = [PollFd::new(self.0.as_ref(), PollFlags::empty())];
        let _ = poll(&mut connection, Some(&Timespec::default()));
        connection[0].revents().contains(PollFlags::HUP)
    }
}
