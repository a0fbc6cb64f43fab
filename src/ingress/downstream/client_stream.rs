//! The byte stream of a client connection, layered between TLS and HTTP.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    mem::{self, MaybeUninit},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use postroad_runtime::locks::lock;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

use super::{client::Client, http2_paths::Http2Paths};
use crate::read_ahead;

/// How long a half-closed client may wait for each part of its response. A client that has disconnected looks the same
/// until data is sent to it, and its request should not occupy a replica for long.
const HALF_CLOSED_WAIT: Duration = Duration::from_secs(3);

/// The size of the initial read before hyper takes over. It is enough for most request heads.
const READ_BYTES: usize = 4 << 10;

pub(crate) trait Socket: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Socket for T {}

pub(crate) struct ClientStream {
    socket: Pin<Box<dyn Socket>>,
    client: Arc<Client>,
    /// Received bytes that have not been parsed yet.
    pub(crate) input: Vec<u8>,
    /// The remainder of a partially written interim response. It is written before anything else.
    interim: Bytes,
    /// Set if the client speaks HTTP/2.
    http2: Option<Box<Http2Paths>>,
    /// Set if the client half-closed the connection before a response ended.
    half_closed: Option<Pin<Box<Sleep>>>,
}

impl ClientStream {
    pub(crate) fn new(socket: Pin<Box<dyn Socket>>, client: &Arc<Client>, is_http2: bool) -> Self {
        let mut stream = Self {
            socket,
            client: Arc::clone(client),
            input: Vec::new(),
            interim: Bytes::new(),
            http2: None,
            half_closed: None,
        };
        if is_http2 {
            stream.switch_to_http2();
        }
        stream
    }

    pub(crate) fn switch_to_http2(&mut self) {
        lock(&self.client.heads).end();
        self.http2 = Some(Box::new(Http2Paths::new(self.client.policy.limits.header_bytes)));
    }

    pub(crate) const fn is_http2(&self) -> bool {
        self.http2.is_some()
    }

    /// Appends the client's next bytes to `input`, and returns whether there were any. No buffer is held while waiting.
    pub(crate) async fn receive(&mut self) -> bool {
        poll_fn(|waker| {
            let mut space = [MaybeUninit::uninit(); READ_BYTES];
            let mut read = ReadBuf::uninit(&mut space);
            let result = ready!(self.socket.as_mut().poll_read(waker, &mut read));
            lock(&self.client.heads).scan(read.filled_mut());
            self.input.extend_from_slice(read.filled());
            Poll::Ready(result.is_ok() && !read.filled().is_empty())
        })
        .await
    }

    /// Puts back the bytes that were already read of the next request. Leading empty lines are ignored (RFC 9112, 2.2).
    pub(crate) fn put_back(&mut self, unparsed: &[u8]) {
        let begin = unparsed.iter().position(|byte| !matches!(byte, b'\r' | b'\n')).unwrap_or(unparsed.len());
        self.input = [&unparsed[begin..], &self.input[..]].concat();
    }

    fn poll_interim(&mut self, waker: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.interim.is_empty() {
            let result = self.socket.as_mut().poll_write(waker, &self.interim);
            match ready!(self.record_io(waker, result, true))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written if written == self.interim.len() => self.interim = Bytes::new(),
                written => self.interim.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Returns `Ready` when more data may be written. Without this check, TLS would buffer 64 KiB for each of many slow
    /// clients.
    fn poll_turn(&mut self, waker: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.client.has_tls && read_ahead::is_congested() && self.socket.as_mut().poll_flush(waker)?.is_pending() {
            return self.record_io(waker, Poll::Pending, false);
        }
        self.poll_interim(waker)
    }

    /// Records the result of a write, or of a flush if `is_write` is false.
    fn record_io<T>(&mut self, waker: &Context<'_>, result: Poll<T>, is_write: bool) -> Poll<T> {
        let has_changed = self.client.activity.record_write(result.is_pending());
        if let Some(wait) = &mut self.half_closed
            && result.is_ready()
            && (is_write || has_changed)
        {
            wait.as_mut().reset(Instant::now() + HALF_CLOSED_WAIT);
            // The response may now be complete, in which case the reader must be woken to see EOF.
            waker.waker().wake_by_ref();
        }
        result
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(self: Pin<&mut Self>, waker: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(paths) = &mut this.http2 {
            return this.client.bodies.poll_read(waker, buffer, |waker, buffer| {
                poll_read_http2(this.socket.as_mut(), &mut this.input, paths, waker, buffer)
            });
        }
        if !this.input.is_empty() {
            let rest = this.input.split_off(this.input.len().min(buffer.remaining()));
            let taken = mem::replace(&mut this.input, rest);
            buffer.put_slice(&taken);
            return Poll::Ready(Ok(()));
        }
        if this.half_closed.is_none() {
            let capacity = buffer.remaining();
            let had = buffer.filled().len();
            ready!(this.socket.as_mut().poll_read(waker, buffer))?;
            lock(&this.client.heads).scan(&mut buffer.filled_mut()[had..]);
            if buffer.remaining() < capacity || capacity == 0 {
                return Poll::Ready(Ok(()));
            }
        }
        // hyper drops the request at EOF, although the client may still want the response (RFC 9112, 9.6).
        if this.client.activity.is_responding() {
            ready!(this.half_closed.get_or_insert_with(|| Box::pin(sleep(HALF_CLOSED_WAIT))).as_mut().poll(waker));
            if this.client.activity.is_write_blocked() {
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(()))
    }
}

fn poll_read_http2(
    mut socket: Pin<&mut dyn Socket>,
    input: &mut Vec<u8>,
    paths: &mut Http2Paths,
    waker: &mut Context<'_>,
    buffer: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    let had = buffer.filled().len();
    loop {
        let mut rest = &input[..];
        paths.rewrite(&mut rest, buffer)?;
        if rest.len() < input.len() {
            // Allocate a new vector, so that an idle connection holds no buffer.
            *input = rest.to_vec();
        }
        if buffer.filled().len() > had {
            return Poll::Ready(Ok(()));
        }
        ready!(socket.as_mut().poll_read(waker, buffer))?;
        if buffer.filled().len() == had {
            return Poll::Ready(Ok(()));
        }
        input.extend_from_slice(&buffer.filled()[had..]);
        buffer.set_filled(had);
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(mut self: Pin<&mut Self>, waker: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_turn(waker))?;
        let result = self.socket.as_mut().poll_write(waker, bytes);
        self.record_io(waker, result, true)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        waker: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_turn(waker))?;
        let result = self.socket.as_mut().poll_write_vectored(waker, slices);
        self.record_io(waker, result, true)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_interim(waker))?;
        // hyper flushes only after writing all its buffered data, so these bytes cannot land inside an earlier
        // response.
        let waiting = mem::take(&mut *lock(&self.client.interim_bytes));
        if !waiting.is_empty() {
            self.interim = waiting.into();
            ready!(self.poll_interim(waker))?;
        }
        let result = self.socket.as_mut().poll_flush(waker);
        self.record_io(waker, result, false)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = self.socket.as_mut().poll_shutdown(waker);
        self.record_io(waker, result, false)
    }
}
