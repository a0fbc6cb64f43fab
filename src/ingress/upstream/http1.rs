//! Sends one request to one replica over HTTP/1.1 and reads the response.
//!
//! The client's task reads and writes the replica's connection directly. A request therefore needs no extra task or
//! channel, and an idle connection holds no buffer.

mod decode;
mod encode;

use std::{
    cell::RefCell,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, Bytes};
use hyper::{
    Method, StatusCode, Version,
    body::{Body, Frame, SizeHint},
    http::request::Parts,
};
use postroad_actors::workload::routing::{forward::Body as _, pool::ReplicaPool, stream::ReplicaStream};
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};

use self::decode::{ENDED, Framing, Head};
pub(crate) use self::{decode::has_unknown_coding, encode::interim_response};
use super::{
    exchange::{BUFFER_BYTES_MAX, Content, ContentError, ExchangeResult, Unanswered},
    upload::Upload,
};
use crate::{
    downstream::body::BodyError,
    interim::InterimCount,
    read_ahead::{self, ReadRate, SMALL_READ_BYTES},
    spelling::Spelling,
};

thread_local! {
    /// A per-thread read buffer that all connections share. Only the received bytes are copied out.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; BUFFER_BYTES_MAX].into());
}

pub(crate) type Pool = Arc<ReplicaPool<ReplicaStream>>;

/// A connection with a request in flight.
struct Exchange {
    stream: ReplicaStream,
    /// Request bytes that have not been written yet.
    unwritten: Bytes,
    /// The part of the request's body that follows `unwritten`.
    upload: Option<Box<Upload>>,
    /// Whether the request's body is sent in chunks.
    is_chunked: bool,
    /// Response bytes that have been received but not decoded.
    unread: Bytes,
    /// Whether the connection may carry another request after this one.
    is_reusable: bool,
}

/// A response body that is still arriving when the head is forwarded.
struct Streaming {
    /// `None` once the body has ended.
    exchange: Option<Exchange>,
    framing: Framing,
    pool: Option<Pool>,
    /// How fast the client reads, which decides how much is read ahead for it.
    read_rate: ReadRate,
}

/// Sends a request and waits for the response head. The connection returns to `pool` once both the request and the
/// response are complete.
pub(crate) async fn exchange(
    mut stream: ReplicaStream,
    head: &Parts,
    upload: Upload,
    mut interims: InterimCount<'_>,
    pool: Option<&Pool>,
) -> ExchangeResult {
    let encode::RequestStart { bytes, is_chunked, is_last } = encode::request_start(head, &upload, pool.is_some());
    let has_body = !upload.is_end_stream();
    stream.expect(upload.size_hint().lower());
    // Yield so that other ready requests also reach this point and are written in a batch. The replica then sleeps less
    // between requests, and waking it is a large part of the cost of a small request.
    tokio::task::yield_now().await;
    let unwritten = match poll_fn(|waker| Pin::new(&mut stream).poll_write(waker, &bytes)).await {
        Ok(written) if written == bytes.len() => Bytes::new(),
        Ok(written) => Bytes::copy_from_slice(&bytes[written..]),
        Err(error) => return Err(Unanswered::Unsent(Box::new(upload), error.to_string())),
    };
    drop(bytes);
    let upload = remaining_body(upload);
    let mut exchange = Exchange { stream, unwritten, upload, is_chunked, unread: Bytes::new(), is_reusable: !is_last };
    let Head { mut response, written, framing, keeps_open } =
        poll_fn(|waker| exchange.poll_head(waker, &head.method, &mut interims)).await?;
    // HTTP/1 clients receive header names in the case that the replica used.
    if head.version != Version::HTTP_2
        && let Some(spelling) = Spelling::from_head(&mut &written[..])
    {
        response.extensions_mut().extend(spelling.for_hyper());
    }
    let status = response.status();
    // An application that rejects a request may leave the body unread, and would then parse it as the next request.
    let may_have_left_body = has_body && !status.is_success();
    if !keeps_open || may_have_left_body {
        exchange.is_reusable = false;
    }
    let content = exchange.into_content(status, framing, pool);
    Ok(response.map(|()| content))
}

/// Returns the part of the body that has not arrived yet. The buffered data is dropped, because
/// [`encode::request_start`] has already appended it to the request head.
fn remaining_body(mut upload: Upload) -> Option<Box<Upload>> {
    upload.data = Bytes::new();
    if upload.is_held() { None } else { Some(Box::new(upload)) }
}

/// Encodes one frame of a request body. `is_last` is true if the body ends with this frame.
fn encode_frame(frame: Option<Frame<Bytes>>, is_chunked: bool, is_last: bool) -> Bytes {
    if !is_chunked {
        let Some(frame) = frame else { return Bytes::new() };
        return frame.into_data().unwrap_or_default();
    }
    let mut bytes = Vec::new();
    if let Some(data) = frame.as_ref().and_then(Frame::data_ref) {
        encode::chunk(&mut bytes, data);
    }
    if is_last {
        let trailers = frame.as_ref().and_then(Frame::trailers_ref);
        encode::last_chunk(&mut bytes, trailers);
    }
    bytes.into()
}

/// Whether another head follows a head with this status. No head follows a protocol switch.
fn is_interim(status: StatusCode) -> bool {
    status.is_informational() && status != StatusCode::SWITCHING_PROTOCOLS
}

/// Creates the error for a request that the replica may have processed.
fn failed_after_sending(reason: &str) -> Unanswered {
    Unanswered::Sent(reason.to_owned())
}

impl Exchange {
    /// Continues sending the request, and reads up to the head of the final response. Interim responses go to
    /// `interims`.
    fn poll_head(
        &mut self,
        waker: &mut Context<'_>,
        method: &Method,
        interims: &mut InterimCount<'_>,
    ) -> Poll<Result<Head, Unanswered>> {
        self.send(waker).map_err(Unanswered::Incomplete)?;
        loop {
            let head = ready!(self.poll_next_head(waker, method))?;
            if !is_interim(head.response.status()) {
                return Poll::Ready(Ok(head));
            }
            let Head { mut response, written, .. } = head;
            if let Some(spelling) = Spelling::from_head(&mut &written[..]) {
                response.extensions_mut().insert(spelling);
            }
            interims.add(response).map_err(failed_after_sending)?;
        }
    }

    /// Reads until the complete head of an interim or final response has arrived.
    fn poll_next_head(&mut self, waker: &mut Context<'_>, method: &Method) -> Poll<Result<Head, Unanswered>> {
        loop {
            if !self.unread.is_empty() {
                let decoded = decode::head(&mut self.unread, method).map_err(failed_after_sending)?;
                if let Some(head) = decoded {
                    return Poll::Ready(Ok(head));
                }
            }
            match ready!(self.poll_fill(waker, &ReadRate::default())) {
                Ok(true) => {}
                Ok(false) => {
                    return Poll::Ready(Err(failed_after_sending(
                        "the connection was closed before a response arrived",
                    )));
                }
                Err(_) if self.stream.was_refused() => return Poll::Ready(Err(Unanswered::Refused)),
                Err(error) => return Poll::Ready(Err(Unanswered::Sent(error.to_string()))),
            }
        }
    }

    /// Turns the connection into the body of the response whose head was just read.
    fn into_content(mut self, status: StatusCode, framing: Framing, pool: Option<&Pool>) -> Content {
        if status == StatusCode::SWITCHING_PROTOCOLS {
            return Content::Switched(Box::new(self.stream), self.unread);
        }
        if let Framing::Length(length) = framing {
            let has_arrived = length <= self.unread.len() as u64;
            if has_arrived {
                let full = self.unread.split_to(length as usize);
                self.finish(pool);
                return Content::Complete(full);
            }
            self.stream.expect(length);
        }
        let body = Streaming { exchange: Some(self), framing, pool: pool.cloned(), read_rate: ReadRate::default() };
        Content::Streaming(Box::pin(body))
    }

    /// Writes as much of the request as the client has sent and the replica accepts. This never blocks, so the response
    /// can be read concurrently.
    fn send(&mut self, waker: &mut Context<'_>) -> Result<(), BodyError> {
        loop {
            while !self.unwritten.is_empty() {
                match Pin::new(&mut self.stream).poll_write(waker, &self.unwritten) {
                    Poll::Pending => return Ok(()),
                    Poll::Ready(Ok(written)) if written > 0 => self.unwritten.advance(written),
                    // A failed write is not an error, because a replica may respond early and close. If it did not
                    // respond, the next read fails.
                    Poll::Ready(_) => self.abandon_sending(),
                }
            }
            let Some(upload) = &mut self.upload else { return Ok(()) };
            let Poll::Ready(frame) = Pin::new(&mut **upload).poll_frame(waker) else { return Ok(()) };
            let frame = frame.transpose()?;
            let has_ended = upload.is_end_stream();
            self.unwritten = encode_frame(frame, self.is_chunked, has_ended);
            if has_ended {
                self.upload = None;
            }
        }
    }

    /// Discards the rest of the request. The connection cannot be reused afterwards.
    fn abandon_sending(&mut self) {
        self.unwritten = Bytes::new();
        self.upload = None;
        self.is_reusable = false;
    }

    /// Appends more of the response to `unread`. Returns false at EOF.
    fn poll_fill(&mut self, waker: &mut Context<'_>, read_rate: &ReadRate) -> Poll<Result<bool, ContentError>> {
        let Self { stream, unread, .. } = self;
        if unread.len() >= BUFFER_BYTES_MAX {
            return Poll::Ready(Err("the response headers exceed 64 KiB".into()));
        }
        let mut capacity = BUFFER_BYTES_MAX - unread.len();
        // While many responses are waiting for their clients, only fast clients get large reads.
        if read_ahead::is_congested() && !read_rate.is_fast() {
            capacity = capacity.min(SMALL_READ_BYTES);
        }
        SCRATCH.with_borrow_mut(|scratch| {
            let mut buffer = ReadBuf::new(&mut scratch[..capacity]);
            ready!(Pin::new(stream).poll_read(waker, &mut buffer))?;
            *unread = [&unread[..], buffer.filled()].concat().into();
            Poll::Ready(Ok(!buffer.filled().is_empty()))
        })
    }

    /// Returns the connection to the pool or closes it, once the response is complete.
    fn finish(self, pool: Option<&Pool>) {
        if self.upload.is_some() || !self.unwritten.is_empty() {
            // Dropping the stream resets the connection, so the application sees that the request was truncated.
            return;
        }
        let may_reuse = self.is_reusable && self.unread.is_empty();
        match pool {
            Some(pool) if may_reuse => pool.put(self.stream),
            _ => self.stream.close(),
        }
    }
}

impl Body for Streaming {
    type Data = Bytes;
    type Error = ContentError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        waker: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ContentError>>> {
        let Self { exchange: slot, framing, pool, read_rate } = &mut *self;
        let Some(exchange) = slot else { return Poll::Ready(None) };
        read_rate.record_demand();
        exchange.send(waker)?;
        let frame = loop {
            let frame = framing.next(&mut exchange.unread)?;
            if frame.is_some() || *framing == ENDED {
                break frame;
            }
            let is_open = ready!(exchange.poll_fill(waker, read_rate))?;
            if !is_open {
                if *framing != Framing::UntilClose {
                    return Poll::Ready(Some(Err("the connection was closed".into())));
                }
                *framing = ENDED;
            }
        };
        let data = frame.as_ref().and_then(Frame::data_ref);
        read_rate.record_delivery(data.map_or(0, Bytes::len));
        if *framing == ENDED
            && let Some(exchange) = slot.take()
        {
            exchange.finish(pool.as_ref());
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.exchange.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        match self.framing {
            Framing::Length(length) => SizeHint::with_exact(length),
            _ => SizeHint::default(),
        }
    }
}
