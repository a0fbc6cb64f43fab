//! The wire protocol between an owner and a standby. Frames keep flowing in both directions while a host works on its
//! files.

use std::{convert::Infallible, future, io, time::Duration};

use postroad_core::{
    codec::{self, Message, WireError},
    time::{Clock, WallTime},
};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    sync::{mpsc, oneshot},
};

use crate::{
    error::Error,
    limits::{
        BODY_BYTES_MAX, CLOSE_TIMEOUT, FRAMES_QUEUED_MAX, HEAD_BYTES_MAX, IDLE_TIMEOUT, KEEPALIVE_INTERVAL,
        MESSAGE_CHARS_MAX, STALL_TIMEOUT,
    },
    operation::{Batch, Hash, Operation},
    record::Finished,
    stored::FORMAT,
    work::within,
};

pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A protocol message. The owner offers a copy, and the standby accepts it and may send its index. The owner then sends
/// operations and commits.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Frame {
    Alive,
    Refusal(Error),
    Offer(Offer),
    Accept(Accept),
    /// The only frame with a body, which holds the contents of its blocks.
    Operations(Vec<Operation>),
    Listed,
    /// How many bytes a first copy will have in each root.
    Expect(Vec<u64>),
    /// Asks the standby to sync what it has received, which shortens the downtime of a move.
    Flush,
    Flushed,
    Commit(Commit),
    Done,
    /// Sent instead of an offer, to request a copy for a restore. This requires format level 4.
    Fetch(Fetch),
    /// The blocks of the requested copy that the owner does not have.
    Want(Vec<Hash>),
    /// The highest counter that the owner has used. From format level 4, this is sent before an offer.
    Counter(u64),
}

impl Message for Frame {
    const NAME: &'static str = "frame of a copy";
    const TAG: Option<u8> = Some(FORMAT);
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) workload: u64,
    pub(crate) term: u64,
    pub(crate) platform: String,
    /// The name of each root, and whether it is a single file.
    pub(crate) roots: Vec<(String, bool)>,
    /// The digests that the owner expects the standby's roots to have.
    pub(crate) digests: Vec<Hash>,
    /// Whether the standby hashes all of its files before it accepts.
    pub(crate) is_thorough: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Fetch {
    pub(crate) workload: u64,
    pub(crate) term: u64,
    pub(crate) roots: Vec<String>,
    pub(crate) taken: WallTime,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Accept {
    /// Whether the standby has no generation yet, and therefore writes directly to its files.
    pub(crate) is_first: bool,
    /// Whether the standby sends its index next, because its files differ from what the owner expects.
    pub(crate) lists: bool,
    pub(crate) differences: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Commit {
    pub(crate) finished: Finished,
    pub(crate) digests: Vec<Hash>,
    /// The age of the copy, and how long after the standby's acceptance it was taken. Both are relative, because the
    /// hosts' clocks may differ.
    pub(crate) age: Duration,
    pub(crate) after_accept: Duration,
}

/// An encoded frame. The first field holds the two lengths and the head, and the second holds the body.
struct Encoded(Vec<u8>, Vec<u8>);

impl Encoded {
    fn new(frame: &Frame, body: Vec<u8>) -> Self {
        let head = codec::encode(frame);
        let lengths = [head.len(), body.len()].map(|length| (length as u32).to_le_bytes());
        Self([lengths.as_flattened(), &head].concat(), body)
    }

    async fn write(&self, stream: &mut (impl AsyncWrite + Unpin + ?Sized)) -> io::Result<()> {
        stream.write_all(&self.0).await?;
        stream.write_all(&self.1).await?;
        stream.flush().await
    }
}

/// Rejects a copy and sends the reason to the sender. Call this instead of [`Site::receive`](crate::Site::receive).
pub async fn refuse(stream: &mut (dyn Stream + '_), why: &Error) {
    // Ignore a write error, because it means that the sender is no longer listening.
    if Encoded::new(&Frame::Refusal(why.clone()), Vec::new()).write(stream).await.is_ok() {
        drop(stream.shutdown().await);
    }
}

/// Decodes and re-encodes the head of a frame, for the fuzz target. Returns `None` if decoding fails.
pub fn reencode_frame(head: &[u8]) -> Option<Vec<u8>> {
    codec::decode::<Frame>(head).ok().map(|frame| codec::encode(&frame))
}

type Received = Result<(Frame, Vec<u8>), Error>;

pub(crate) struct Wire<'a> {
    clock: &'a dyn Clock,
    outgoing: mpsc::Sender<Encoded>,
    incoming: mpsc::Receiver<Received>,
    /// Closed when the last frame is written.
    written: oneshot::Receiver<()>,
    /// Whether the peer has ended the exchange, in which case no error is sent to it.
    has_ended: bool,
    pub(crate) bytes_sent: u64,
}

fn closed() -> Error {
    Error::Failed("the connection to the other host was closed".into())
}

pub(crate) fn unexpected_frame() -> Error {
    Error::protocol_violation("an unexpected frame")
}

impl<'a> Wire<'a> {
    /// Returns the wire and the future that drives its I/O, which must be polled while the wire is in use.
    pub(crate) fn open(stream: &'a mut dyn Stream, clock: &'a dyn Clock) -> (Self, impl Future<Output = Infallible>) {
        let (outgoing, to_write) = mpsc::channel(FRAMES_QUEUED_MAX);
        let (read, incoming) = mpsc::channel(FRAMES_QUEUED_MAX);
        let (writing, written) = oneshot::channel();
        let io_loop = async move {
            let (reader, writer) = tokio::io::split(stream);
            let write = async move {
                // Ignore the error. The reader also detects a broken stream, and may receive the reason.
                drop(write_frames(writer, clock, to_write).await);
                drop(writing);
            };
            tokio::join!(biased; write, read_frames(reader, clock, read));
            future::pending().await
        };
        (Self { clock, outgoing, incoming, written, has_ended: false, bytes_sent: 0 }, io_loop)
    }

    pub(crate) async fn send(&mut self, frame: Frame) -> Result<(), Error> {
        self.send_encoded(Encoded::new(&frame, Vec::new())).await
    }

    pub(crate) async fn send_batch(&mut self, batch: Batch) -> Result<(), Error> {
        self.send_encoded(Encoded::new(&Frame::Operations(batch.operations), batch.bytes)).await
    }

    async fn send_encoded(&mut self, encoded: Encoded) -> Result<(), Error> {
        self.bytes_sent += (encoded.0.len() + encoded.1.len()) as u64;
        let outgoing = self.outgoing.clone();
        let clock = self.clock;
        if self.unless_interrupted(outgoing.send(encoded)).await?.is_ok() {
            return Ok(());
        }
        Err(within(clock, CLOSE_TIMEOUT, self.receive()).await.and_then(Result::err).unwrap_or_else(closed))
    }

    pub(crate) async fn receive(&mut self) -> Received {
        let stalled = || Error::Failed("the other host has made no progress for hours".into());
        let received = within(self.clock, STALL_TIMEOUT, self.incoming.recv()).await.ok_or_else(stalled)?;
        let received = received.unwrap_or_else(|| Err(closed()));
        self.has_ended |= received.is_err();
        received
    }

    /// Awaits `future` while no frame is expected. Fails if the peer sends a frame or disconnects.
    pub(crate) async fn unless_interrupted<T>(&mut self, future: impl Future<Output = T>) -> Result<T, Error> {
        self.check()?;
        tokio::select! {
            biased;
            value = future => Ok(value),
            received = self.receive() => Err(received.err().unwrap_or_else(unexpected_frame)),
        }
    }

    /// Fails if the peer has disconnected or sent an error.
    pub(crate) fn check(&mut self) -> Result<(), Error> {
        let Ok(received) = self.incoming.try_recv() else { return Ok(()) };
        self.has_ended |= received.is_err();
        Err(received.err().unwrap_or_else(unexpected_frame))
    }

    /// Reports any local failure to the peer, and waits briefly until the peer has read everything. The failure
    /// is prefixed with `side`, which is this host's role, or `None` if the peer is on the same host.
    pub(crate) async fn close(self, side: Option<&str>, failure: Option<&Error>) {
        let Self { clock, outgoing, mut incoming, written, has_ended, .. } = self;
        let refusal = failure.filter(|_| !has_ended).map(|error| {
            let error = match side {
                Some(side) => error.clone().map_message(|text| format!("on {side}, {text}")),
                None => error.clone(),
            };
            Encoded::new(&Frame::Refusal(error), Vec::new())
        });
        let send_refusal = async move {
            if let Some(refusal) = refusal {
                drop(outgoing.send(refusal).await);
            }
            drop(outgoing);
            drop(written.await);
        };
        let drain = async { while incoming.recv().await.is_some() {} };
        within(clock, CLOSE_TIMEOUT, async { tokio::join!(biased; send_refusal, drain) }).await;
    }
}

/// Runs `exchange` while driving the wire's I/O.
pub(crate) async fn drive<T>(io_loop: impl Future<Output = Infallible>, exchange: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        never = io_loop => match never {},
        value = exchange => value,
    }
}

async fn write_frames(
    mut stream: impl AsyncWrite + Unpin,
    clock: &dyn Clock,
    mut frames: mpsc::Receiver<Encoded>,
) -> io::Result<()> {
    loop {
        match within(clock, KEEPALIVE_INTERVAL, frames.recv()).await {
            Some(Some(frame)) => frame.write(&mut stream).await?,
            Some(None) => return stream.shutdown().await,
            None => Encoded::new(&Frame::Alive, Vec::new()).write(&mut stream).await?,
        }
    }
}

async fn read_frames(mut stream: impl AsyncRead + Unpin, clock: &dyn Clock, frames: mpsc::Sender<Received>) {
    loop {
        let received = match read_frame(&mut stream, clock).await {
            Ok((Frame::Alive, _)) => continue,
            Ok((Frame::Refusal(error), _)) => Err(sanitize_peer_error(error)),
            other => other,
        };
        let is_last = received.is_err();
        if frames.send(received).await.is_err() || is_last {
            return;
        }
    }
}

/// Adapts an error that the peer has sent. Its text becomes one printable line, and `Lost` becomes `Failed`, because
/// this host's data is not lost.
fn sanitize_peer_error(error: Error) -> Error {
    let printable = |ch: char| if ch.is_control() { ' ' } else { ch };
    match error.map_message(|text| text.chars().take(MESSAGE_CHARS_MAX).map(printable).collect()) {
        Error::Lost(text) => Error::Failed(text),
        other => other,
    }
}

async fn read_frame(stream: &mut (impl AsyncRead + Unpin), clock: &dyn Clock) -> Received {
    let lengths = read_bytes(stream, clock, 8).await?;
    let [head, body] = [0, 4].map(|start| u32::from_le_bytes(std::array::from_fn(|at| lengths[start + at])) as usize);
    if head > HEAD_BYTES_MAX || body > BODY_BYTES_MAX {
        return Err(Error::protocol_violation("a frame that is too long"));
    }
    let frame = codec::decode(&read_bytes(stream, clock, head).await?).map_err(|error| match error {
        WireError::Version { found, .. } => Error::Unsound(format!(
            "the other host sends copies in format {found}. Update both hosts to the same release"
        )),
        _ => Error::protocol_violation("an unreadable frame"),
    })?;
    Ok((frame, read_bytes(stream, clock, body).await?))
}

async fn read_bytes(stream: &mut (impl AsyncRead + Unpin), clock: &dyn Clock, length: usize) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::with_capacity(length);
    let mut stream = stream.take(length as u64);
    while bytes.len() < length {
        match within(clock, IDLE_TIMEOUT, stream.read_buf(&mut bytes)).await {
            Some(Ok(0)) => return Err(closed()),
            Some(Ok(_)) => {}
            Some(Err(error)) => {
                return Err(Error::Failed(format!("the connection to the other host failed: {error}")));
            }
            None => {
                return Err(Error::Failed(format!("the other host did not respond for {} s", IDLE_TIMEOUT.as_secs())));
            }
        }
    }
    Ok(bytes)
}
