//! One request to one replica over HTTP/1.1.
//!
//! The client's task reads and writes the replica's connection itself. So a request costs no task and no channel, and an
//! idle connection holds no buffer.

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
pub(crate) use self::{decode::has_unknown_coding, encode::interim_answer};
use super::{
    exchange::{Answered, BUFFER_BYTES_MAX, Content, ContentError, Unanswered},
    upload::Upload,
};
use crate::{
    downstream::body::BodyError,
    interim::InterimCount,
    read_ahead::{self, SMALL_READ_BYTES, Streak},
    spelling::Spelling,
};

thread_local! {
    /// Every read of a thread goes through this, and only what has come is copied out.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; BUFFER_BYTES_MAX].into());
}

pub(crate) type Pool = Arc<ReplicaPool<ReplicaStream>>;

/// A connection while it carries a request and its answer.
struct Exchange {
    stream: ReplicaStream,
    unwritten: Bytes,
    /// What is still to come of the request's body.
    upload: Option<Box<Upload>>,
    is_chunked: bool,
    unread: Bytes,
    is_reusable: bool,
}

/// The body of an answer that has not come with its head.
struct Arriving {
    /// `None` once the body has ended.
    exchange: Option<Exchange>,
    framing: Framing,
    pool: Option<Pool>,
    streak: Streak,
}

/// Sends a request and waits for the head of its answer. The connection goes to `pool` once both are complete.
pub(crate) async fn exchange(
    mut stream: ReplicaStream,
    head: &Parts,
    mut upload: Upload,
    mut interims: InterimCount<'_>,
    pool: Option<&Pool>,
) -> Answered {
    let encode::Beginning { bytes, is_chunked, is_last } = encode::beginning(head, &upload, pool.is_some());
    let has_body = !upload.is_end_stream();
    stream.expect(upload.size_hint().lower());
    // The other ready requests get this far too, and are written in a row. Their replica then sleeps less between them,
    // and waking it is a large part of the cost of a small request.
    tokio::task::yield_now().await;
    let unwritten = match poll_fn(|waker| Pin::new(&mut stream).poll_write(waker, &bytes)).await {
        Ok(written) if written == bytes.len() => Bytes::new(),
        Ok(written) => Bytes::copy_from_slice(&bytes[written..]),
        Err(error) => return Err(Unanswered::Unsent(Box::new(upload), error.to_string())),
    };
    drop(bytes);
    upload.data.clear();
    let upload = (!upload.is_held()).then(|| Box::new(upload));
    let mut exchange = Exchange { stream, unwritten, upload, is_chunked, unread: Bytes::new(), is_reusable: !is_last };
    let Head { mut response, written, framing, keeps_open } =
        poll_fn(|waker| exchange.poll_head(waker, &head.method, &mut interims)).await?;
    if head.version != Version::HTTP_2
        && let Some(spelling) = Spelling::of_head(&mut &written[..])
    {
        response.extensions_mut().extend(spelling.for_hyper());
    }
    let status = response.status();
    // A program may leave the body of a refused request unread, and would then take it for the next request.
    exchange.is_reusable &= keeps_open && (!has_body || status.is_success());
    let content = match framing {
        _ if status == StatusCode::SWITCHING_PROTOCOLS => Content::Switched(Box::new(exchange.stream), exchange.unread),
        Framing::Length(length) if length <= exchange.unread.len() as u64 => {
            let whole = exchange.unread.split_to(length as usize);
            exchange.finish(pool);
            Content::Whole(whole)
        }
        _ => {
            if let Framing::Length(length) = framing {
                exchange.stream.expect(length);
            }
            let body = Arriving { exchange: Some(exchange), framing, pool: pool.cloned(), streak: Streak::default() };
            Content::Arriving(Box::pin(body))
        }
    };
    Ok(response.map(|()| content))
}

impl Exchange {
    fn poll_head(
        &mut self,
        waker: &mut Context<'_>,
        method: &Method,
        interims: &mut InterimCount<'_>,
    ) -> Poll<Result<Head, Unanswered>> {
        let sent = |reason: &str| Unanswered::Sent(reason.to_owned());
        self.send(waker).map_err(Unanswered::Incomplete)?;
        loop {
            let head =
                if self.unread.is_empty() { None } else { decode::head(&mut self.unread, method).map_err(sent)? };
            match head {
                Some(head) if !matches!(head.response.status().as_u16(), 100 | 102..200) => {
                    return Poll::Ready(Ok(head));
                }
                Some(Head { mut response, written, .. }) => {
                    if let Some(spelling) = Spelling::of_head(&mut &written[..]) {
                        response.extensions_mut().insert(spelling);
                    }
                    interims.add(response).map_err(sent)?;
                }
                None => match ready!(self.poll_fill(waker, &Streak::default())) {
                    Ok(true) => {}
                    Ok(false) => return Poll::Ready(Err(sent("the connection was closed before the answer"))),
                    Err(_) if self.stream.was_refused() => return Poll::Ready(Err(Unanswered::Refused)),
                    Err(error) => return Poll::Ready(Err(Unanswered::Sent(error.to_string()))),
                },
            }
        }
    }

    /// Sends as much of the request as has come and as the replica takes. The answer is read meanwhile.
    fn send(&mut self, waker: &mut Context<'_>) -> Result<(), BodyError> {
        loop {
            while !self.unwritten.is_empty() {
                match Pin::new(&mut self.stream).poll_write(waker, &self.unwritten) {
                    Poll::Pending => return Ok(()),
                    Poll::Ready(Ok(written)) if written > 0 => self.unwritten.advance(written),
                    // A replica may answer early and close. If it has not answered, the next read says so.
                    Poll::Ready(_) => (self.unwritten, self.upload, self.is_reusable) = (Bytes::new(), None, false),
                }
            }
            let Some(upload) = &mut self.upload else { return Ok(()) };
            let Poll::Ready(frame) = Pin::new(&mut **upload).poll_frame(waker) else { return Ok(()) };
            let (frame, has_ended) = (frame.transpose()?, upload.is_end_stream());
            self.unwritten = if self.is_chunked {
                let mut bytes = Vec::new();
                encode::chunk(&mut bytes, frame.as_ref().and_then(Frame::data_ref).map_or(&[][..], |data| &data[..]));
                if has_ended {
                    encode::last_chunk(&mut bytes, frame.as_ref().and_then(Frame::trailers_ref));
                }
                bytes.into()
            } else {
                frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default()
            };
            if has_ended {
                self.upload = None;
            }
        }
    }

    /// Reads more of the answer. Returns false at the end of the connection.
    fn poll_fill(&mut self, waker: &mut Context<'_>, streak: &Streak) -> Poll<Result<bool, ContentError>> {
        let Self { stream, unread, .. } = self;
        if unread.len() >= BUFFER_BYTES_MAX {
            return Poll::Ready(Err("the headers of its answer are larger than 64 KiB".into()));
        }
        let mut room = BUFFER_BYTES_MAX - unread.len();
        if read_ahead::is_crowded() && !streak.is_fast() {
            room = room.min(SMALL_READ_BYTES);
        }
        SCRATCH.with_borrow_mut(|scratch| {
            let mut buffer = ReadBuf::new(&mut scratch[..room]);
            ready!(Pin::new(stream).poll_read(waker, &mut buffer))?;
            *unread = [&unread[..], buffer.filled()].concat().into();
            Poll::Ready(Ok(!buffer.filled().is_empty()))
        })
    }

    /// The answer is complete. If the request is not, the connection is reset, so the program sees that it was cut.
    fn finish(self, pool: Option<&Pool>) {
        if self.upload.is_some() || !self.unwritten.is_empty() {
            return;
        }
        match pool.filter(|_| self.is_reusable && self.unread.is_empty()) {
            Some(pool) => pool.put(self.stream),
            None => self.stream.close(),
        }
    }
}

impl Body for Arriving {
    type Data = Bytes;
    type Error = ContentError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        waker: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ContentError>>> {
        let Self { exchange: slot, framing, pool, streak } = &mut *self;
        let Some(exchange) = slot else { return Poll::Ready(None) };
        streak.note_wanted();
        exchange.send(waker)?;
        let frame = loop {
            let frame = framing.next(&mut exchange.unread)?;
            if frame.is_some() || *framing == ENDED {
                break frame;
            }
            match (ready!(exchange.poll_fill(waker, streak))?, *framing) {
                (true, _) => {}
                (false, Framing::UntilClose) => *framing = ENDED,
                (false, _) => return Poll::Ready(Some(Err("the connection was closed".into()))),
            }
        };
        streak.note_given(frame.as_ref().and_then(Frame::data_ref).map_or(0, Bytes::len));
        if let Some(exchange) = slot.take_if(|_| *framing == ENDED) {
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
