//! One direction of a splice. It writes data as soon as it is read, and buffers only what the other side does not
//! accept.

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
    /// The thread's copy buffer. It holds data only within a single poll.
    static COPIED: RefCell<Box<[u8]>> = RefCell::new(vec![0; SPLICE_COPY_BYTES].into_boxed_slice());
}

/// The side that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Broken {
    /// The side that is being read.
    Reading(io::ErrorKind),
    /// The side that is being written.
    Writing(io::ErrorKind),
    /// The side that is being written, while it was being sent EOF.
    Ending(io::ErrorKind),
}

fn writing(error: &io::Error) -> Broken {
    Broken::Writing(error.kind())
}

/// The data that has been read but not written yet.
enum Held {
    Nothing,
    /// A buffer, and the offset of its first unwritten byte.
    Bytes(Vec<u8>, usize),
    Piped(Pipe),
    /// EOF has been read but not forwarded yet.
    End,
    /// The end of file was forwarded.
    Ended,
}

/// The data that one direction of a splice has read but not written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InTransit {
    /// The bytes to write before anything else is read.
    pub bytes: Vec<u8>,
    /// Whether EOF has been forwarded. If it was only read, the socket reports it again.
    pub has_ended: bool,
}

/// One direction.
pub(super) struct Direction {
    /// The number of bytes written.
    pub(super) bytes: u64,
    held: Held,
    /// The number of consecutive reads that filled the buffer.
    full_reads: u8,
    /// Whether to use a pipe even for small reads.
    pub(super) is_bulk: bool,
}

impl Direction {
    /// Creates a direction that writes `first` before it reads.
    pub(super) fn new(first: Vec<u8>) -> Self {
        let held = if first.is_empty() { Held::Nothing } else { Held::Bytes(first, 0) };
        Self { bytes: 0, held, full_reads: 0, is_bulk: false }
    }

    /// Resumes a suspended direction.
    pub(super) fn resume(from: InTransit) -> Self {
        if from.has_ended { Self { held: Held::Ended, ..Self::new(Vec::new()) } } else { Self::new(from.bytes) }
    }

    /// Removes and returns the buffered data.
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

    /// Reads all remaining data from a failed connection, to find out now whether it ends with EOF. The connection
    /// reports that EOF again after this data has been written.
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

    /// Writes as much buffered data as `write` accepts without blocking.
    pub(super) fn offer(&mut self, context: &mut Context<'_>, write: &mut dyn TcpWrite) {
        if matches!(self.held, Held::Bytes(..)) {
            // Errors do not matter, because a reset follows either way.
            let _ = self.give(context, write, false);
        }
    }

    /// Returns the number of buffered bytes, or `None` once EOF has been forwarded.
    pub(super) fn unwritten(&self) -> Option<usize> {
        match &self.held {
            Held::Nothing | Held::End => Some(0),
            Held::Bytes(bytes, from) => Some(bytes.len() - from),
            Held::Piped(pipe) => Some(pipe.held()),
            Held::Ended => None,
        }
    }

    /// Whether the direction is waiting to read, in which case it notices a reset of its source.
    pub(super) const fn is_reading(&self) -> bool {
        matches!(self.held, Held::Nothing)
    }

    /// Moves data until there is none left, the destination blocks, or it is time to yield to other splices. `last`
    /// means that the other direction has ended, so the splice ends with this direction.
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
                    // Unlike a plain wakeup, this lets the runtime poll other sockets first.
                    let _ = std::pin::pin!(tokio::task::yield_now()).poll(context);
                    return Ok(());
                }
                Poll::Ready(Ok(())) => {}
            }
        }
    }

    /// Writes the buffered data.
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

    /// Reads the available data and writes as much of it as possible.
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

/// Handles a read error. For `WouldBlock`, waits until the connection is readable.
fn wait_to_read(context: &mut Context<'_>, read: &mut dyn TcpRead, error: &io::Error) -> Poll<Result<(), Broken>> {
    if error.kind() != io::ErrorKind::WouldBlock {
        return Poll::Ready(Err(Broken::Reading(error.kind())));
    }
    read.poll_readable(context).map_err(|error| Broken::Reading(error.kind()))
}
