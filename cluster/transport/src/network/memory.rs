//! An in-process connection, for flows whose application has no socket.

use std::{
    collections::VecDeque,
    io::{self, IoSlice, Read as _},
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
};

use postroad_cluster::limits::{FLOW_COPY_BYTES, FLOW_READ_BYTES};

use super::{TcpRead, TcpStream, TcpWrite};

/// One direction.
#[derive(Default)]
struct Direction {
    bytes: VecDeque<u8>,
    /// The size of the last read, which limits how much is buffered. A reader that asks for little is short of memory.
    last_read_bytes: Option<usize>,
    has_ended: bool,
    has_lost_reader: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Direction {
    fn bytes_max(&self) -> usize {
        self.last_read_bytes.unwrap_or(FLOW_READ_BYTES).clamp(FLOW_COPY_BYTES, FLOW_READ_BYTES)
    }
}

#[derive(Default)]
struct State {
    directions: [Direction; 2],
    is_reset: bool,
}

/// An end of one direction.
struct Half {
    state: Arc<Mutex<State>>,
    direction: usize,
}

struct Reader(Half);
struct Writer(Half);

/// Creates both ends of a connection. Dropping an end without a shutdown resets the connection.
#[must_use]
pub fn pair() -> [TcpStream; 2] {
    let state = Arc::default();
    let half = |direction| Half { state: Arc::clone(&state), direction };
    let peer = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0);
    [0, 1].map(|end| TcpStream { peer, read: Box::new(Reader(half(end))), write: Box::new(Writer(half(1 - end))) })
}

impl Half {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `work` on the direction, unless the connection was reset.
    fn with<T>(&self, work: impl FnOnce(&mut Direction) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.lock();
        if state.is_reset {
            Err(io::ErrorKind::ConnectionReset.into())
        } else {
            work(&mut state.directions[self.direction])
        }
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

/// Converts `Ok(None)` to `Pending`.
fn to_poll<T>(result: io::Result<Option<T>>) -> Poll<io::Result<T>> {
    result.transpose().map_or(Poll::Pending, Poll::Ready)
}

impl TcpRead for Reader {
    fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        to_poll(self.0.with(|direction| {
            direction.reader = Some(context.waker().clone());
            Ok((direction.has_ended || !direction.bytes.is_empty()).then_some(()))
        }))
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.with(|direction| {
            if direction.bytes.is_empty() && !direction.has_ended {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            wake(&mut direction.writer);
            direction.last_read_bytes = Some(buffer.len());
            let count = direction.bytes.read(buffer)?;
            if direction.bytes.is_empty() {
                direction.bytes = VecDeque::new();
            }
            Ok(count)
        })
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let direction = &mut self.0.lock().directions[self.0.direction];
        direction.has_lost_reader = true;
        wake(&mut direction.writer);
    }
}

impl TcpWrite for Writer {
    fn poll_write(&mut self, context: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        to_poll(self.0.with(|direction| {
            let before = direction.bytes.len();
            if direction.has_ended || direction.has_lost_reader {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            let bytes_max = direction.bytes_max();
            if before >= bytes_max {
                direction.writer = Some(context.waker().clone());
                return Ok(None);
            }
            direction.bytes.reserve_exact(bytes_max - before);
            for slice in slices {
                let available = bytes_max - direction.bytes.len();
                direction.bytes.extend(&slice[..slice.len().min(available)]);
            }
            wake(&mut direction.reader);
            Ok(Some(direction.bytes.len() - before))
        }))
    }

    fn poll_shutdown(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.with(|direction| {
            direction.has_ended = true;
            wake(&mut direction.reader);
            Ok(())
        }))
    }

    fn reset(&mut self) {
        let mut state = self.0.lock();
        state.is_reset = true;
        for direction in &mut state.directions {
            wake(&mut direction.reader);
            wake(&mut direction.writer);
        }
    }

    fn poll_closed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let watched = self.0.with(|direction| {
            direction.writer = Some(context.waker().clone());
            Ok(())
        });
        if watched.is_ok() { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let has_ended = self.0.lock().directions[self.0.direction].has_ended;
        if !has_ended {
            self.reset();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(end: &mut TcpStream, bytes: &[u8]) -> Poll<Result<usize, io::ErrorKind>> {
        let written = end.write.poll_write(&mut Context::from_waker(Waker::noop()), &[IoSlice::new(bytes)]);
        written.map_err(|error| error.kind())
    }

    #[test]
    fn data_written_before_shutdown_is_readable_after_writer_is_dropped() {
        let [mut one, mut other] = pair();
        assert_eq!(write(&mut one, &vec![7; FLOW_READ_BYTES + 1]), Poll::Ready(Ok(FLOW_READ_BYTES)));
        assert_eq!(write(&mut one, &[7]), Poll::Pending);
        assert!(one.write.poll_shutdown(&mut Context::from_waker(Waker::noop())).is_ready());
        drop(one);
        let mut buffer = vec![0; 2 * FLOW_READ_BYTES];
        assert_eq!(other.read.try_read(&mut buffer).unwrap(), FLOW_READ_BYTES);
        assert_eq!(other.read.try_read(&mut buffer).unwrap(), 0);
        assert_eq!(write(&mut other, &[7]), Poll::Ready(Err(io::ErrorKind::BrokenPipe)));
    }

    #[test]
    fn drop_without_shutdown_resets_the_peer() {
        let [one, mut other] = pair();
        drop(one);
        assert_eq!(other.read.try_read(&mut [0]).unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }
}
