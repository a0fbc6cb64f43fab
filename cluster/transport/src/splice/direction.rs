//! One direction of a path: reads what is there, writes it at once, and holds only what the other side does not accept.

use std::{
    cell::RefCell,
    io::{self, IoSlice, PipeReader, Read as _},
    mem,
    task::{Context, Poll, ready},
};

use postroad_cluster::limits::{
    FLOW_PENDING_BYTES_MAX, SPLICE_BULK_READS, SPLICE_COPY_BYTES, SPLICE_PIPE_BYTES, SPLICE_TURN_BYTES,
};

use crate::{
    delivery::poll_append,
    network::{Network, Pipe, TcpRead, TcpWrite},
};

thread_local! {
    /// Bytes between one socket and the other, within one poll.
    static COPIED: RefCell<Box<[u8]>> = RefCell::new(vec![0; SPLICE_COPY_BYTES].into_boxed_slice());
}

/// The side that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Broken {
    /// The one that is read.
    Reading(io::ErrorKind),
    /// The one that is written.
    Writing(io::ErrorKind),
    /// The one that is written, when it was given the end of file.
    Ending(io::ErrorKind),
}

fn writing(error: &io::Error) -> Broken {
    Broken::Writing(error.kind())
}

/// What was read and not written yet.
enum Held {
    Nothing,
    /// From `usize` on.
    Bytes(Vec<u8>, usize),
    Piped(Pipe),
    /// The end of file, after which nothing follows.
    End,
    /// The end of file was forwarded.
    Ended,
}

/// What one direction of a path has read and not written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InTransit {
    /// They are written before anything more is read.
    pub bytes: Vec<u8>,
    /// Whether the end of file was forwarded. If it was only read, the socket reports it again.
    pub has_ended: bool,
}

/// One direction.
pub(super) struct Direction {
    /// What was written.
    pub(super) bytes: u64,
    held: Held,
    /// Reads in a row that filled the buffer.
    full_reads: u8,
    /// Whether it uses a pipe however little there is to read.
    pub(super) is_bulk: bool,
}

impl Direction {
    /// A direction that writes `first` before it reads.
    pub(super) fn new(first: Vec<u8>) -> Self {
        let held = if first.is_empty() { Held::Nothing } else { Held::Bytes(first, 0) };
        Self { bytes: 0, held, full_reads: 0, is_bulk: false }
    }

    /// A direction that goes on where another was suspended.
    pub(super) fn resume(from: InTransit) -> Self {
        if from.has_ended { Self { held: Held::Ended, ..Self::new(Vec::new()) } } else { Self::new(from.bytes) }
    }

    /// Takes out what it holds.
    pub(super) fn suspend(&mut self) -> io::Result<InTransit> {
        let has_ended = self.is_ended();
        let bytes = match mem::replace(&mut self.held, Held::Nothing) {
            Held::Nothing | Held::End | Held::Ended => Vec::new(),
            Held::Bytes(mut bytes, from) => bytes.split_off(from),
            Held::Piped(mut pipe) => {
                let mut bytes = vec![0; pipe.held()];
                PipeReader::from(pipe.ends().drain.try_clone()?).read_exact(&mut bytes)?;
                pipe.drained(bytes.len());
                bytes
            }
        };
        Ok(InTransit { bytes, has_ended })
    }

    /// Whether the end of file was forwarded.
    pub(super) const fn is_ended(&self) -> bool {
        matches!(self.held, Held::Ended)
    }

    /// Whether the end of file was read.
    pub(super) const fn has_read_end(&self) -> bool {
        matches!(self.held, Held::End | Held::Ended)
    }

    /// Reads all that a failed connection has left, to learn now whether an end of file follows it. The connection
    /// reports that end again once these bytes are written.
    pub(super) fn poll_read_rest(&mut self, context: &mut Context<'_>, read: &mut dyn TcpRead) -> Poll<io::Result<()>> {
        if self.has_read_end() {
            return Poll::Ready(Ok(()));
        }
        let mut bytes = self.suspend()?.bytes;
        let outcome = loop {
            match poll_append(context, read, &mut bytes) {
                Poll::Ready(Ok(1..)) if bytes.len() > FLOW_PENDING_BYTES_MAX => {
                    break Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
                }
                Poll::Ready(Ok(1..)) => {}
                outcome => break outcome.map_ok(drop),
            }
        };
        if !bytes.is_empty() {
            self.held = Held::Bytes(bytes, 0);
        }
        outcome
    }

    /// Writes as many of the bytes that it holds as are taken at once.
    pub(super) fn offer(&mut self, context: &mut Context<'_>, write: &mut dyn TcpWrite) {
        if matches!(self.held, Held::Bytes(..)) {
            // A reset follows either way.
            let _ = self.give(context, write, false);
        }
    }

    /// How many bytes it holds; `None` once the end of file was forwarded.
    pub(super) fn unwritten(&self) -> Option<usize> {
        match &self.held {
            Held::Nothing | Held::End => Some(0),
            Held::Bytes(bytes, from) => Some(bytes.len() - from),
            Held::Piped(pipe) => Some(pipe.held()),
            Held::Ended => None,
        }
    }

    /// Whether it waits for something to read, and so notices if that side is reset.
    pub(super) const fn is_reading(&self) -> bool {
        matches!(self.held, Held::Nothing)
    }

    /// Moves bytes until there are none, the other side accepts none, or other paths must have their turn. With `last`
    /// the other direction has ended, so that the path ends with this one.
    pub(super) fn carry(
        &mut self,
        context: &mut Context<'_>,
        (read, write): (&mut dyn TcpRead, &mut dyn TcpWrite),
        network: &dyn Network,
        last: bool,
    ) -> Result<(), Broken> {
        let enough = self.bytes + SPLICE_TURN_BYTES;
        loop {
            let moved = match self.held {
                Held::Ended => return Ok(()),
                Held::Nothing => self.take(context, read, write, network),
                Held::Bytes(..) | Held::Piped(_) | Held::End => self.give(context, write, last),
            };
            match moved {
                Poll::Pending => return Ok(()),
                Poll::Ready(Err(broken)) => return Err(broken),
                Poll::Ready(Ok(())) if self.bytes >= enough => {
                    // Unlike a plain wake, this lets the runtime look for other sockets that are ready.
                    let _ = std::pin::pin!(tokio::task::yield_now()).poll(context);
                    return Ok(());
                }
                Poll::Ready(Ok(())) => {}
            }
        }
    }

    /// Writes what is held.
    fn give(&mut self, context: &mut Context<'_>, write: &mut dyn TcpWrite, last: bool) -> Poll<Result<(), Broken>> {
        let written = match &mut self.held {
            Held::Bytes(bytes, from) => {
                let written = ready!(write.poll_write(context, &[IoSlice::new(&bytes[*from..])]));
                let written = written.map_err(|error| writing(&error))?;
                *from += written;
                if *from == bytes.len() {
                    self.held = Held::Nothing;
                }
                written
            }
            Held::Piped(pipe) => {
                let written = ready!(write.poll_drain(context, pipe)).map_err(|error| writing(&error))?;
                if pipe.held() == 0 {
                    self.held = Held::Nothing;
                }
                written
            }
            Held::End => {
                let ended = if last { write.poll_finish(context) } else { write.poll_shutdown(context) };
                ready!(ended).map_err(|error| Broken::Ending(error.kind()))?;
                self.held = Held::Ended;
                return Poll::Ready(Ok(()));
            }
            Held::Nothing | Held::Ended => return Poll::Ready(Ok(())),
        };
        if written == 0 {
            return Poll::Ready(Err(Broken::Writing(io::ErrorKind::WriteZero)));
        }
        self.bytes += written as u64;
        Poll::Ready(Ok(()))
    }

    /// Reads what is there, and writes what can be written of it.
    fn take(
        &mut self,
        context: &mut Context<'_>,
        read: &mut dyn TcpRead,
        write: &mut dyn TcpWrite,
        network: &dyn Network,
    ) -> Poll<Result<(), Broken>> {
        if (self.is_bulk || self.full_reads >= SPLICE_BULK_READS)
            && let Some(pipe) = network.pipe()
        {
            return self.take_piped(context, read, pipe);
        }
        COPIED.with_borrow_mut(|buffer| self.take_copied(context, read, write, buffer))
    }

    fn take_copied(
        &mut self,
        context: &mut Context<'_>,
        read: &mut dyn TcpRead,
        write: &mut dyn TcpWrite,
        buffer: &mut [u8],
    ) -> Poll<Result<(), Broken>> {
        let count = match read.try_read(buffer) {
            Ok(0) => {
                self.held = Held::End;
                return Poll::Ready(Ok(()));
            }
            Ok(count) => count,
            Err(error) => return wait_to_read(context, read, &error),
        };
        self.full_reads = if count == buffer.len() { self.full_reads.saturating_add(1) } else { 0 };
        let mut from = 0;
        while from < count {
            match write.poll_write(context, &[IoSlice::new(&buffer[from..count])]) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(Broken::Writing(io::ErrorKind::WriteZero))),
                Poll::Ready(Ok(written)) => {
                    from += written;
                    self.bytes += written as u64;
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(writing(&error))),
                Poll::Pending => {
                    self.held = Held::Bytes(buffer[from..count].to_vec(), 0);
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    fn take_piped(
        &mut self,
        context: &mut Context<'_>,
        read: &mut dyn TcpRead,
        mut pipe: Pipe,
    ) -> Poll<Result<(), Broken>> {
        match read.try_fill(&mut pipe, SPLICE_PIPE_BYTES) {
            Ok(0) => self.held = Held::End,
            Ok(count) => {
                if count < SPLICE_COPY_BYTES {
                    self.full_reads = 0;
                }
                self.held = Held::Piped(pipe);
            }
            Err(error) => return wait_to_read(context, read, &error),
        }
        Poll::Ready(Ok(()))
    }
}

/// After a failed read: waits for something to read if there was just nothing yet.
fn wait_to_read(context: &mut Context<'_>, read: &mut dyn TcpRead, error: &io::Error) -> Poll<Result<(), Broken>> {
    if error.kind() != io::ErrorKind::WouldBlock {
        return Poll::Ready(Err(Broken::Reading(error.kind())));
    }
    read.poll_readable(context).map_err(|error| Broken::Reading(error.kind()))
}
