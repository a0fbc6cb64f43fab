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
pub(super) enum FailedSide {
    /// The side that is being read.
    Reading(io::ErrorKind),
    /// The side that is being written.
    Writing(io::ErrorKind),
    /// The side that is being written, while it was being sent EOF.
    Ending(io::ErrorKind),
}

fn writing(error: &io::Error) -> FailedSide {
    FailedSide::Writing(error.kind())
}

/// The data that has been read but not written yet.
enum Buffered {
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
    held: Buffered,
    /// The number of consecutive reads that filled the buffer.
    full_reads: u8,
    /// Whether to use a pipe even for small reads.
    pub(super) is_bulk: bool,
}

impl Direction {
    /// Creates a direction that writes `first` before it reads.
    pub(super) fn new(first: Vec<u8>) -> Self {
        let held = if first.is_empty() { Buffered::Nothing } else { Buffered::Bytes(first, 0) };
        Self { bytes: 0, held, full_reads: 0, is_bulk: false }
    }

    /// Resumes a suspended direction.
    pub(super) fn resume(from: InTransit) -> Self {
        if from.has_ended { Self { held: Buffered::Ended, ..Self::new(Vec::new()) } } else { Self::new(from.bytes) }
    }

    /// Removes and returns the buffered data.
    pub(super) fn suspend(&mut self) -> io::Result<InTransit> {
        let has_ended = self.is_ended();
        let bytes = match mem::replace(&mut self.held, Buffered::Nothing) {
            Buffered::Nothing | Buffered::End | Buffered::Ended => Vec::new(),
            Buffered::Bytes(mut bytes, from) => bytes.split_off(from),
            Buffered::Piped(mut pipe) => {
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
        matches!(self.held, Buffered::Ended)
    }

    /// Whether the end of file was read.
    pub(super) const fn has_read_end(&self) -> bool {
        matches!(self.held, Buffered::End | Buffered::Ended)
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
            self.held = Buffered::Bytes(bytes, 0);
        }
        outcome
    }

    /// Writes as much buffered data as `write` accepts without blocking.
    pub(super) fn offer(&mut self, context: &mut Context<'_>, write: &mut dyn TcpWrite) {
        if matches!(self.held, Buffered::Bytes(..)) {
            // Errors do not matter, because a reset follows either way.
            let _ = self.write_buffered(context, write, false);
        }
    }

    /// Returns the number of buffered bytes, or `None` once EOF has been forwarded.
    pub(super) fn unwritten(&self) -> Option<usize> {
        match &self.held {
            Buffered::Nothing | Buffered::End => Some(0),
            Buffered::Bytes(bytes, from) => Some(bytes.len() - from),
            Buffered::Piped(pipe) => Some(pipe.held()),
            Buffered::Ended => None,
        }
    }

    /// Whether the direction is waiting to read, in which case it notices a reset of its source.
    pub(super) const fn is_reading(&self) -> bool {
        matches!(self.held, Buffered::Nothing)
    }

    /// Moves data until there is none left, the destination blocks, or it is time to yield to other splices. `last`
    /// means that the other direction has ended, so the splice ends with this direction.
    pub(super) fn carry(
        &mut self,
        context: &mut Context<'_>,
        (read, write): (&mut dyn TcpRead, &mut dyn TcpWrite),
        network: &dyn Network,
        last: bool,
    ) -> Result<(), FailedSide> {
        let enough = self.bytes + SPLICE_TURN_BYTES;
        loop {
            let moved = match self.held {
                Buffered::Ended => return Ok(()),
                Buffered::Nothing => self.take(context, read, write, network),
                Buffered::Bytes(..) | Buffered::Piped(_) | Buffered::End => self.write_buffered(context, write, last),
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
    fn write_buffered(
        &mut self,
        context: &mut Context<'_>,
        write: &mut dyn TcpWrite,
        last: bool,
    ) -> Poll<Result<(), FailedSide>> {
        let written = match &mut self.held {
            Buffered::Bytes(bytes, from) => {
                let written = ready!(write.poll_write(context, &[IoSlice::new(&bytes[*from..])]));
                let written = written.map_err(|error| writing(&error))?;
                *from += written;
                if *from == bytes.len() {
                    self.held = Buffered::Nothing;
                }
                written
            }
            Buffered::Piped(pipe) => {
                let written = ready!(write.poll_drain(context, pipe)).map_err(|error| writing(&error))?;
                if pipe.held() == 0 {
                    self.held = Buffered::Nothing;
                }
                written
            }
            Buffered::End => {
                let ended = if last { write.poll_finish(context) } else { write.poll_shutdown(context) };
                ready!(ended).map_err(|error| FailedSide::Ending(error.kind()))?;
                self.held = Buffered::Ended;
                return Poll::Ready(Ok(()));
            }
            Buffered::Nothing | Buffered::Ended => return Poll::Ready(Ok(())),
        };
        if written == 0 {
            return Poll::Ready(Err(FailedSide::Writing(io::ErrorKind::WriteZero)));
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
    ) -> Poll<Result<(), FailedSide>> {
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
    ) -> Poll<Result<(), FailedSide>> {
        let count = match read.try_read(buffer) {
            Ok(0) => {
                self.held = Buffered::End;
                return Poll::Ready(Ok(()));
            }
            Ok(count) => count,
            Err(error) => return wait_to_read(context, read, &error),
        };
        self.full_reads = if count == buffer.len() { self.full_reads.saturating_add(1) } else { 0 };
        let mut from = 0;
        while from < count {
            match write.poll_write(context, &[IoSlice::new(&buffer[from..count])]) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(FailedSide::Writing(io::ErrorKind::WriteZero))),
                Poll::Ready(Ok(written)) => {
                    from += written;
                    self.bytes += written as u64;
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(writing(&error))),
                Poll::Pending => {
                    self.held = Buffered::Bytes(buffer[from..count].to_vec(), 0);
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
    ) -> Poll<Result<(), FailedSide>> {
        match read.try_fill(&mut pipe, SPLICE_PIPE_BYTES) {
            Ok(0) => self.held = Buffered::End,
            Ok(count) => {
                if count < SPLICE_COPY_BYTES {
                    self.full_reads = 0;
                }
                self.held = Buffered::Piped(pipe);
            }
            Err(error) => return wait_to_read(context, read, &error),
        }
        Poll::Ready(Ok(()))
    }
}

/// Handles a read error. For `WouldBlock`, waits until the connection is readable.
fn wait_to_read(context: &mut Context<'_>, read: &mut dyn TcpRead, error: &io::Error) -> Poll<Result<(), FailedSide>> {
    if error.kind() != io::ErrorKind::WouldBlock {
        return Poll::Ready(Err(FailedSide::Reading(error.kind())));
    }
    read.poll_readable(context).map_err(|error| FailedSide::Reading(error.kind()))
}
