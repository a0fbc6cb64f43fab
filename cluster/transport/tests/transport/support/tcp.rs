//! In-memory TCP connections that a test application can close, reset or abandon.

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
};

use postroad_transport::network::{TcpRead, TcpStream, TcpWrite};

const PIPE_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
struct Pipe {
    bytes: VecDeque<u8>,
    ended: bool,
    reset: bool,
    /// Its reader is gone. As on Linux, the opposite pipe keeps its bytes.
    is_broken: bool,
    /// The error of a broken pipe, until a read or a write has reported it.
    error: Option<io::ErrorKind>,
    wakers: Vec<Waker>,
}

impl Pipe {
    fn wake(&mut self) {
        self.wakers.drain(..).for_each(Waker::wake);
    }
}

/// One end of a TCP connection: the pipe that it reads and the one that it writes.
#[derive(Clone, Default)]
pub(crate) struct Tcp {
    incoming: Arc<Mutex<Pipe>>,
    outgoing: Arc<Mutex<Pipe>>,
}

pub(crate) fn connection() -> (Tcp, Tcp) {
    let one = Tcp::default();
    let other = Tcp { incoming: Arc::clone(&one.outgoing), outgoing: Arc::clone(&one.incoming) };
    (one, other)
}

fn lock(pipe: &Mutex<Pipe>) -> MutexGuard<'_, Pipe> {
    pipe.lock().unwrap()
}

fn broken() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}

impl Tcp {
    pub(crate) fn reset_both(&self) {
        for pipe in [&self.incoming, &self.outgoing] {
            let mut pipe = lock(pipe);
            if !(pipe.ended && pipe.bytes.is_empty()) {
                pipe.reset = true;
            }
            pipe.wake();
        }
    }

    /// Leaves `bytes` in the peer's socket, optionally followed by EOF, and then resets the connection as Linux does.
    pub(crate) fn leave(&self, bytes: Vec<u8>, has_ended: bool) {
        let mut incoming = lock(&self.incoming);
        let mut outgoing = lock(&self.outgoing);
        outgoing.bytes.extend(bytes);
        outgoing.ended = has_ended;
        incoming.is_broken = true;
        incoming.error = Some(if has_ended { io::ErrorKind::BrokenPipe } else { io::ErrorKind::ConnectionReset });
        incoming.wake();
        outgoing.wake();
    }

    pub(crate) fn stream(self) -> TcpStream {
        let write = Writer { tcp: self.clone(), ended: false };
        let peer = "127.0.0.1:1".parse().unwrap();
        TcpStream { peer, read: Box::new(Reader(self)), write: Box::new(write) }
    }

    /// Reads to the end like an application.
    pub(crate) async fn read_all(&self) -> Result<Vec<u8>, io::Error> {
        let mut reader = Reader(self.clone());
        let mut all = Vec::new();
        let mut buffer = vec![0; 64 << 10];
        loop {
            std::future::poll_fn(|context| reader.poll_readable(context)).await?;
            match reader.try_read(&mut buffer)? {
                0 => return Ok(all),
                count => all.extend_from_slice(&buffer[..count]),
            }
        }
    }

    pub(crate) async fn write_all(&self, bytes: &[u8]) -> Result<(), io::Error> {
        let mut writer = Writer { tcp: self.clone(), ended: true };
        let mut done = 0;
        while done < bytes.len() {
            done += std::future::poll_fn(|context| writer.poll_write(context, &[IoSlice::new(&bytes[done..])])).await?;
        }
        Ok(())
    }

    pub(crate) fn end(&self) {
        let mut pipe = lock(&self.outgoing);
        pipe.ended = true;
        pipe.wake();
    }
}

struct Reader(Tcp);

impl TcpRead for Reader {
    fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let is_broken = lock(&self.0.outgoing).is_broken;
        let mut pipe = lock(&self.0.incoming);
        if pipe.reset {
            return Poll::Ready(Err(broken()));
        }
        if pipe.bytes.is_empty() && !pipe.ended && !is_broken {
            pipe.wakers.push(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut pipe = lock(&self.0.incoming);
        if pipe.reset {
            return Err(broken());
        }
        if pipe.bytes.is_empty() && !pipe.ended {
            let mut outgoing = lock(&self.0.outgoing);
            let error = if outgoing.is_broken { outgoing.error.take() } else { Some(io::ErrorKind::WouldBlock) };
            return error.map_or(Ok(0), |kind| Err(kind.into()));
        }
        let count = buffer.len().min(pipe.bytes.len());
        for (place, byte) in buffer.iter_mut().zip(pipe.bytes.drain(..count)) {
            *place = byte;
        }
        pipe.wake();
        Ok(count)
    }
}

struct Writer {
    tcp: Tcp,
    ended: bool,
}

impl TcpWrite for Writer {
    fn poll_write(&mut self, context: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let mut pipe = lock(&self.tcp.outgoing);
        if pipe.reset {
            return Poll::Ready(Err(broken()));
        }
        if pipe.is_broken {
            return Poll::Ready(Err(pipe.error.take().unwrap_or(io::ErrorKind::BrokenPipe).into()));
        }
        let available = PIPE_BYTES - pipe.bytes.len();
        if available == 0 {
            pipe.wakers.push(context.waker().clone());
            return Poll::Pending;
        }
        let mut written = 0;
        for slice in slices {
            let part = slice.len().min(available - written);
            pipe.bytes.extend(&slice[..part]);
            written += part;
        }
        pipe.wake();
        Poll::Ready(Ok(written))
    }

    fn poll_shutdown(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.ended = true;
        self.tcp.end();
        Poll::Ready(Ok(()))
    }

    fn reset(&mut self) {
        self.ended = true;
        self.tcp.reset_both();
    }

    fn poll_closed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut pipe = lock(&self.tcp.outgoing);
        if pipe.reset || pipe.is_broken {
            return Poll::Ready(());
        }
        pipe.wakers.push(context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if !self.ended {
            self.tcp.reset_both();
        }
    }
}
