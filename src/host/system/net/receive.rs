//! TCP reads that know whether they drained the socket, so that a small message costs only one system call.
//!
//! tokio assumes that a short read has drained the socket. But a read also stops before an urgent byte (`MSG_OOB`), and
//! no readiness event follows for the data after that byte. With `TCP_INQ`, each read also reports how much data is
//! left.

use std::{
    io::{self, IoSlice},
    mem,
    os::fd::{AsFd, AsRawFd as _},
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
};

/// The control message of `TCP_INQ`.
#[repr(C)]
struct Unread {
    header: libc::cmsghdr,
    bytes: libc::c_int,
}

/// Enables `TCP_INQ`. Linux before 4.18 does not support it, in which case the socket is read until it would block.
#[allow(unsafe_code, reason = "no safe wrapper knows TCP_INQ")]
pub(super) fn report_unread(socket: impl AsFd) {
    let on: libc::c_int = 1;
    let length = size_of_val(&on) as libc::socklen_t;
    let descriptor = socket.as_fd().as_raw_fd();
    // SAFETY: the kernel reads `length` bytes from `on`, which has that size and outlives the call. `socket` keeps the
    // descriptor open.
    unsafe { libc::setsockopt(descriptor, libc::IPPROTO_TCP, libc::TCP_INQ, (&raw const on).cast(), length) };
}

/// Reads once. Returns how many bytes it has added, and whether the socket is known to be empty now.
#[allow(unsafe_code, reason = "no safe wrapper knows TCP_INQ")]
fn receive(stream: &TcpStream, buffer: &mut ReadBuf<'_>) -> io::Result<(usize, bool)> {
    // SAFETY: all zeros is a valid value for both structs. The message points to the unfilled part of the buffer and to
    // `unread`, with their correct lengths, and both outlive the call. The kernel initializes as many bytes of the
    // buffer as it returns.
    unsafe {
        let unfilled = buffer.unfilled_mut();
        let mut slice = libc::iovec { iov_base: unfilled.as_mut_ptr().cast(), iov_len: unfilled.len() };
        let mut unread: Unread = mem::zeroed();
        let mut message: libc::msghdr = mem::zeroed();
        message.msg_iov = &raw mut slice;
        message.msg_iovlen = 1;
        message.msg_control = (&raw mut unread).cast();
        message.msg_controllen = size_of::<Unread>() as _;
        let result = libc::recvmsg(stream.as_raw_fd(), &raw mut message, 0);
        let count = usize::try_from(result).map_err(|_| io::Error::last_os_error())?;
        buffer.assume_init(count);
        buffer.advance(count);
        let is_reported = unread.header.cmsg_level == libc::IPPROTO_TCP && unread.header.cmsg_type == libc::TCP_CM_INQ;
        Ok((count, is_reported && unread.bytes == 0))
    }
}

/// Reads the available data. Returns 0 at the end of the stream, and `WouldBlock` if no data is available.
pub(super) fn try_read(stream: &TcpStream, buffer: &mut ReadBuf<'_>) -> io::Result<usize> {
    let mut last = None;
    let read = stream.try_io(Interest::READABLE, || {
        let (count, is_empty) = receive(stream, buffer)?;
        // After a full buffer, more has probably arrived by the next read.
        if count == 0 || !is_empty || buffer.remaining() == 0 {
            return Ok(count);
        }
        // This error makes tokio wait for the socket's next event.
        last = Some(count);
        Err(io::ErrorKind::WouldBlock.into())
    });
    last.map_or(read, Ok)
}

/// Like [`try_read`], but appends to the spare capacity of `buffer`.
#[allow(unsafe_code, reason = "zeroing the room would cost more than reading a small message")]
pub(super) fn try_read_behind(stream: &TcpStream, buffer: &mut Vec<u8>) -> io::Result<usize> {
    let mut spare = ReadBuf::uninit(buffer.spare_capacity_mut());
    try_read(stream, &mut spare)?;
    let count = spare.filled().len();
    // SAFETY: the filled part of a `ReadBuf` is initialized,
    // and this one begins right after the vector's bytes.
    unsafe { buffer.set_len(buffer.len() + count) };
    Ok(count)
}

/// A tokio TCP connection whose reads do not stall at an urgent byte.
#[derive(Debug)]
pub struct TcpConnection(TcpStream);

impl TcpConnection {
    pub fn new(stream: TcpStream) -> Self {
        report_unread(&stream);
        Self(stream)
    }

    pub async fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.peek(buffer).await
    }
}

impl AsyncRead for TcpConnection {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(self.0.poll_read_ready(context))?;
            match try_read(&self.0, buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read.map(drop)),
            }
        }
    }
}

impl AsyncWrite for TcpConnection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
