//! Serves a peer's requests, with a limit on concurrency. Each request is canceled when its caller stops waiting.

use std::{future::Future, sync::Arc};

use postroad_cluster::limits::{CALL_BYTES_PER_PEER_MAX, CALL_TIMEOUT_MAX, CALLS_PER_PEER_MAX};
use postroad_core::{
    codec::{self, Message},
    context::{TraceContext, in_context},
    level::Level,
    time::{Clock, MonotonicTime},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    CloseReason, Connection, ConnectionCore, count,
    frame::{FrameError, Stream, StreamCode},
    tunnel::{self, Tunnel},
};

/// The number of request bytes that one memory permit covers.
const BYTES_PER_PERMIT: usize = 1 << 10;

/// The callback that accepts a tunnel opened by the peer. It must not block.
type TakeTunnel = Box<dyn Fn(Tunnel) + Send + Sync>;

/// The state shared by the request tasks of one connection.
struct Server<H> {
    handler: H,
    tunnels: Option<TakeTunnel>,
    /// The peer's name, used as the sender of the messages that its requests cause.
    from: Arc<str>,
    core: Arc<ConnectionCore>,
    clock: Arc<dyn Clock>,
    memory: Arc<Semaphore>,
}

impl Connection {
    /// Serves the peer's requests until the connection closes.
    ///
    /// At most [`postroad_cluster::limits::CALLS_PER_PEER_MAX`] requests run concurrently, and further requests wait
    /// unread. A malformed request resets only its own stream and is counted. A handler runs in the trace of its
    /// request, and is dropped when the caller stops waiting.
    pub async fn serve<Q, A, H, F>(&self, handler: H) -> CloseReason
    where
        Q: Message + Send + 'static,
        A: Message + Send + 'static,
        H: Fn(Q) -> F + Send + Sync + 'static,
        F: Future<Output = A> + Send + 'static,
    {
        self.serve_until(move |request, _| handler(request)).await
    }

    /// Like [`Connection::serve`], but also passes the handler the request's deadline on the local clock. A handler
    /// that uses all the available time should respond one round trip before the deadline.
    pub async fn serve_until<Q, A, H, F>(&self, handler: H) -> CloseReason
    where
        Q: Message + Send + 'static,
        A: Message + Send + 'static,
        H: Fn(Q, MonotonicTime) -> F + Send + Sync + 'static,
        F: Future<Output = A> + Send + 'static,
    {
        self.serve_with_tunnels(handler, None).await
    }

    /// Like [`Connection::serve_until`], but also accepts tunnels. Without `tunnels`, a tunnel is rejected as a
    /// malformed request.
    #[doc(hidden)]
    pub async fn serve_with_tunnels<Q, A, H, F>(&self, handler: H, tunnels: Option<TakeTunnel>) -> CloseReason
    where
        Q: Message + Send + 'static,
        A: Message + Send + 'static,
        H: Fn(Q, MonotonicTime) -> F + Send + Sync + 'static,
        F: Future<Output = A> + Send + 'static,
    {
        let server = Arc::new(Server {
            handler,
            tunnels,
            from: self.node().to_string().into(),
            core: Arc::clone(&self.0.core),
            clock: Arc::clone(self.clock()),
            memory: Arc::new(Semaphore::new(CALL_BYTES_PER_PEER_MAX / BYTES_PER_PERMIT)),
        });
        let places = Arc::new(Semaphore::new(CALLS_PER_PEER_MAX));
        loop {
            let place = Arc::clone(&places).acquire_owned().await.expect("the semaphore is never closed");
            let stream = match self.quinn().accept_bi().await {
                Ok(halves) => Stream::new(halves, StreamCode::Failed),
                Err(error) => return self.closed_for(&error),
            };
            tokio::spawn(respond(Arc::clone(&server), stream, place));
        }
    }
}

async fn respond<Q, A, H, F>(server: Arc<Server<H>>, mut stream: Stream, _permit: OwnedSemaphorePermit)
where
    Q: Message,
    A: Message,
    H: Fn(Q, MonotonicTime) -> F,
    F: Future<Output = A>,
{
    let abandoned = stream.send.stopped();
    let begin = server.clock.now();
    let mut deadline = begin.saturating_add(CALL_TIMEOUT_MAX);
    let counters = &server.core.counters;
    let outcome = tokio::select! {
        biased;
        outcome = read_request(&server, &mut stream, &mut deadline) => outcome,
        () = server.clock.sleep_until(begin.saturating_add(CALL_TIMEOUT_MAX)) => Err(FrameError::Short),
    };
    if let Some(tunnels) = &server.tunnels
        && matches!(outcome, Err(FrameError::TooLong(length)) if length == tunnel::MARK as usize)
    {
        return tunnels(Tunnel::new(stream));
    }
    let (context, level, request, _memory) = match outcome {
        Ok(taken) => taken,
        Err(FrameError::Lost(_)) => return,
        Err(FrameError::Aborted(_)) => return count(&counters.abandoned),
        Err(FrameError::Short | FrameError::TooLong(_)) => {
            count(&counters.malformed);
            return stream.reset(StreamCode::Malformed);
        }
    };
    tokio::select! {
        biased;
        sent = in_context(context, reply(&server, &mut stream, level, request, deadline)) => count(if sent { &counters.served } else { &counters.abandoned }),
        _ = abandoned => count(&counters.abandoned),
        () = server.clock.timeout(deadline.duration_since(server.clock.now())) => count(&counters.abandoned),
    }
}

/// Reads one request, and sets `deadline` to the time at which its caller stops waiting.
async fn read_request<Q: Message, H>(
    server: &Server<H>,
    stream: &mut Stream,
    deadline: &mut MonotonicTime,
) -> Result<(TraceContext, Level, Q, OwnedSemaphorePermit), FrameError> {
    let (length, wait) = stream.read_request_head().await?;
    *deadline = server.clock.now().saturating_add(wait.min(CALL_TIMEOUT_MAX));
    let permits = u32::try_from(length.div_ceil(BYTES_PER_PERMIT)).unwrap_or(u32::MAX);
    let memory = Arc::clone(&server.memory).acquire_many_owned(permits).await.expect("the semaphore is never closed");
    let message = stream.read_message(length).await?;
    let level = codec::level_of(&message);
    if level > server.core.level {
        return Err(FrameError::Short);
    }
    // Decoding errors are counted and reported to the peer with a code. They are not worth a log line each.
    let (trace, request) = codec::decode(&message).and_then(Q::split_trace).map_err(|_| FrameError::Short)?;
    Ok((TraceContext { trace, by: Some(Arc::clone(&server.from)) }, level, request, memory))
}

async fn reply<Q, A, H, F>(
    server: &Server<H>,
    stream: &mut Stream,
    level: Level,
    request: Q,
    deadline: MonotonicTime,
) -> bool
where
    A: Message,
    H: Fn(Q, MonotonicTime) -> F,
    F: Future<Output = A>,
{
    let response = (server.handler)(request, deadline).await;
    let sent = stream.write_response(&codec::encode_at(level, &response)).await.is_ok();
    if sent {
        stream.on_drop = None;
    }
    sent
}
