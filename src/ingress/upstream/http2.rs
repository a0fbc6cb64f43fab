//! Sends one request to one replica over cleartext HTTP/2 (h2c), which gRPC requires.
//!
//! A connection carries one request at a time. The replica's node can therefore reject a request without affecting
//! others, and a replica's load equals its number of requests.

use std::{
    future::poll_fn,
    io,
    ops::DerefMut,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;
use h2::{
    Reason, SendStream,
    client::{self, Builder, SendRequest},
};
use hyper::{
    Request, Response, Uri, Version,
    body::{Body, Frame, SizeHint},
    header,
    http::{request::Parts, uri::Scheme},
};
use postroad_actors::workload::routing::{
    forward::Body as _,
    pool::{ReplicaPool, Reusable},
    stream::ReplicaStream,
};
use postroad_runtime::locks::lock;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{Semaphore, watch},
    time::sleep,
};

use super::{
    exchange::{self, BUFFER_BYTES_MAX, Content, ContentError, ExchangeResult, Unanswered},
    upload::{Upload, UploadState},
};
use crate::{
    http2_body::{self, Received},
    http2_frames::{Bodies, FRAME_BUDGET_BYTES},
    interim::InterimCount,
    read_ahead::ReadRate,
};

/// The flow control window for responses. It allows 20 MB/s at a round-trip time of 50 ms.
const WINDOW_BYTES: u32 = 1 << 20;

/// The window for a client that has not proven to be fast. It is HTTP/2's initial window (RFC 9113, 6.9.2).
const SMALL_WINDOW_BYTES: u32 = 65_535;

/// Permits that give the large window to connections whose client has not proven to be fast. A lightly loaded node thus
/// loses no round trip, and many slow clients hold only 16 MiB in large windows.
static LARGE_WINDOWS: Semaphore = Semaphore::const_new(16);

/// How long a dropped connection has to cancel its request and close gracefully.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The stream limit until the replica's settings arrive. No replica sends this value, so it indicates that no settings
/// were received.
const STREAMS_UNKNOWN: usize = usize::MAX - 1;

pub(crate) type Pool = Arc<ReplicaPool<Connection>>;

/// A connection to a replica. Background tasks drive it until this value is dropped.
pub(crate) struct Connection {
    sender: SendRequest<Bytes>,
    stream: SharedStream,
    owner: watch::Sender<()>,
    /// How fast the client reads. The value carries over between responses on a busy connection.
    read_rate: ReadRate,
    is_client_fast: Arc<AtomicBool>,
}

#[derive(Clone)]
struct SharedStream {
    replica: Arc<Mutex<ReplicaStream>>,
    bodies: Arc<Bodies>,
}

/// A response body.
struct Streaming {
    body: Received,
    /// `None` once the body has ended.
    connection: Option<Connection>,
    upload: Option<Arc<UploadState>>,
    /// An HTTP/1.1 client receives trailers only if the response has no length.
    announces_trailers: bool,
    pool: Option<Pool>,
}

/// Sends the first request of a connection.
pub(crate) async fn open(
    stream: ReplicaStream,
    head: &Parts,
    upload: Upload,
    interims: InterimCount<'_>,
    pool: Option<&Pool>,
) -> ExchangeResult {
    let stream = SharedStream { replica: Arc::new(Mutex::new(stream)), bodies: Arc::default() };
    let mut builder = Builder::new();
    builder.initial_window_size(WINDOW_BYTES).data_frame_budget(FRAME_BUDGET_BYTES).enable_push(false);
    builder.max_send_buffer_size(BUFFER_BYTES_MAX).max_header_list_size(BUFFER_BYTES_MAX as u32);
    match builder.initial_max_send_streams(STREAMS_UNKNOWN).handshake(stream.clone()).await {
        Ok((sender, running)) => {
            let owner = watch::Sender::new(());
            let connection =
                Connection { sender, stream, owner, read_rate: ReadRate::default(), is_client_fast: Arc::default() };
            let bodies = Arc::clone(&connection.stream.bodies);
            connection.spawn(run(running, bodies, Arc::clone(&connection.is_client_fast)));
            exchange(connection, head, upload, interims, pool).await
        }
        Err(error) => Err(Unanswered::Unsent(Box::new(upload), error.to_string())),
    }
}

/// Drives a connection and adapts its window to the client's speed. Errors are ignored here, because the response
/// reports them too.
async fn run(mut connection: client::Connection<SharedStream>, bodies: Arc<Bodies>, is_client_fast: Arc<AtomicBool>) {
    let permit = LARGE_WINDOWS.try_acquire();
    let mut was_large = false;
    poll_fn(|waker| {
        let is_large = permit.is_ok() || is_client_fast.load(Ordering::Relaxed);
        if is_large != was_large {
            was_large = is_large;
            connection.set_target_window_size(if is_large { WINDOW_BYTES } else { SMALL_WINDOW_BYTES });
        }
        let polled = Pin::new(&mut connection).poll(waker);
        bodies.join_unread_frames();
        polled.map(drop)
    })
    .await;
}

/// Sends a request and waits for the response head. The connection returns to `pool` once both the request and the
/// response are complete.
pub(crate) async fn exchange(
    mut connection: Connection,
    head: &Parts,
    upload: Upload,
    mut interims: InterimCount<'_>,
    pool: Option<&Pool>,
) -> ExchangeResult {
    let Some(request) = request(head, &upload) else {
        return Err(Unanswered::Unsent(Box::new(upload), "the request's host is not valid in HTTP/2".to_owned()));
    };
    let (mut reply, sending) = match connection.sender.send_request(request, upload.is_end_stream()) {
        Ok(sent) => sent,
        Err(error) => return Err(Unanswered::Unsent(Box::new(upload), error.to_string())),
    };
    let state = upload.state();
    connection.send_body(sending, upload);
    // An error here is reported again by the final response.
    while let Some(Ok(interim)) = poll_fn(|waker| reply.poll_informational(waker)).await {
        interims.add(interim).map_err(|reason| Unanswered::Sent(reason.to_owned()))?;
    }
    let (mut head, stream) = match reply.await {
        Ok(response) => response.into_parts(),
        Err(error) => {
            return Err(match state.and_then(|state| state.end()) {
                Some(Err(error)) => Unanswered::Incomplete(error),
                _ if connection.stream().was_refused() => Unanswered::Refused,
                _ if connection.sender.current_max_send_streams() == STREAMS_UNKNOWN => {
                    Unanswered::Sent(format!("{error}; the replica may not support HTTP/2 without TLS"))
                }
                _ => Unanswered::Sent(error.to_string()),
            });
        }
    };
    let body = Received::new(&head.headers, stream, &connection.stream.bodies);
    let announces_trailers = head.headers.contains_key(header::TRAILER);
    if announces_trailers {
        head.headers.remove(header::CONTENT_LENGTH);
    }
    // A call that fails immediately has its status in the head, and the client must see that nothing follows.
    let has_ended = body.is_end_stream();
    let mut body =
        Streaming { body, connection: Some(connection), upload: state, announces_trailers, pool: pool.cloned() };
    let content = if has_ended {
        body.finish();
        Content::default()
    } else {
        Content::Streaming(Box::pin(body))
    };
    Ok(Response::from_parts(head, content))
}

/// Converts the head to HTTP/2. The host moves into the target, and the length is set from the body that is actually
/// sent.
fn request(head: &Parts, upload: &Upload) -> Option<Request<()>> {
    let uri = Uri::builder().scheme(Scheme::HTTP).authority(head.headers.get(header::HOST)?.as_bytes());
    let uri = uri.path_and_query(head.uri.path_and_query()?.clone()).build().ok()?;
    let mut request = Request::new(());
    *request.method_mut() = head.method.clone();
    *request.uri_mut() = uri;
    *request.version_mut() = Version::HTTP_2;
    let headers = request.headers_mut();
    headers.clone_from(&head.headers);
    headers.remove(header::HOST);
    let has_length = headers.remove(header::CONTENT_LENGTH).is_some() || exchange::has_body(&head.method);
    if let Some(length) = upload.size_hint().exact().filter(|length| *length > 0 || has_length) {
        headers.insert(header::CONTENT_LENGTH, length.into());
    }
    Some(request)
}

impl Connection {
    /// Runs a task until [`CLOSE_TIMEOUT`] after this is dropped.
    fn spawn(&self, task: impl Future + Send + 'static) {
        let mut owned = self.owner.subscribe();
        let overdue = async move {
            // Nothing is ever sent, so this returns when the owner is dropped.
            let _ = owned.changed().await;
            sleep(CLOSE_TIMEOUT).await;
        };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = task => {}
                () = overdue => {}
            }
        });
    }

    /// Sends the request body. A body that is still arriving gets its own task, because it must flow whether or not the
    /// client reads the response. That task ends soon after the connection is dropped. Otherwise it would wait for a
    /// replica that is not reading, and keep the replica from noticing that the client is gone.
    fn send_body(&self, mut sending: SendStream<Bytes>, mut upload: Upload) {
        if !upload.is_held() {
            return self.spawn(async move { http2_body::send(&mut sending, &mut upload).await });
        }
        let mut sent = Ok(());
        if !upload.data.is_empty() {
            sent = sending.send_data(upload.data, upload.trailers.is_none());
        }
        if let Some(trailers) = upload.trailers {
            sent = sent.and_then(|()| sending.send_trailers(*trailers));
        }
        if sent.is_err() {
            sending.send_reset(Reason::INTERNAL_ERROR);
        }
    }
}

impl Reusable for Connection {
    fn stream(&mut self) -> impl DerefMut<Target = ReplicaStream> {
        lock(&self.stream.replica)
    }

    fn is_ready(&mut self) -> bool {
        matches!(self.sender.poll_ready(&mut Context::from_waker(Waker::noop())), Poll::Ready(Ok(())))
    }
}

impl Streaming {
    /// A failed request body resets the stream and so fails the response too. In that case, this returns the body's
    /// error.
    fn cause_of(&self, error: h2::Error) -> ContentError {
        match self.upload.as_ref().and_then(|upload| upload.end()) {
            Some(Err(client_error)) => client_error.into(),
            _ => error.into(),
        }
    }

    fn finish(&mut self) {
        let is_sent = self.upload.as_ref().is_none_or(|upload| upload.end() == Some(Ok(())));
        if let (Some(connection), Some(pool), true) = (self.connection.take(), &self.pool, is_sent) {
            pool.put(connection);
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
        let Self { connection: Some(connection), body, .. } = &mut *self else { return Poll::Ready(None) };
        connection.read_rate.record_demand();
        connection.is_client_fast.store(connection.read_rate.is_fast(), Ordering::Relaxed);
        let frame = ready!(Pin::new(body).poll_frame(waker)).transpose();
        if let Ok(Some(frame)) = &frame {
            connection.read_rate.record_delivery(frame.data_ref().map_or(0, Bytes::len));
        }
        let frame = frame.map_err(|error| self.cause_of(error))?;
        if self.body.is_end_stream() || frame.as_ref().is_some_and(Frame::is_trailers) {
            self.finish();
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.connection.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        if self.announces_trailers { SizeHint::default() } else { self.body.size_hint() }
    }
}

impl AsyncRead for SharedStream {
    fn poll_read(self: Pin<&mut Self>, waker: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.bodies
            .poll_read(waker, buffer, |waker, buffer| Pin::new(&mut *lock(&self.replica)).poll_read(waker, buffer))
    }
}

impl AsyncWrite for SharedStream {
    fn poll_write(self: Pin<&mut Self>, waker: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *lock(&self.replica)).poll_write(waker, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *lock(&self.replica)).poll_flush(waker)
    }

    fn poll_shutdown(self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *lock(&self.replica)).poll_shutdown(waker)
    }
}
