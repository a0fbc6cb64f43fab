//! Wraps both halves of a circuit's stream, and reads and writes the frame that starts it.

use postroad_cluster::{
    id::BackendId,
    limits::OPEN_FRAME_BYTES_MAX,
    relays::wire::{
        detach::{AttachFrame, DetachFrame},
        flow::{
            BackendFrame, CertifiedFrame, CircuitCloseFrame, CreditFrame, LaneFrame, LinkTestFrame, LinkTestKind,
            OpenFrame, RequestsFrame, ResetCode, TrunkFrame,
        },
    },
};
use postroad_core::{codec, level::Level};
use postroad_transport::{
    connection::Connection,
    flow::{Receiver, Sender},
};

use super::revocable_waker::with_revocable_waker;

/// Both halves of a stream. Dropping this resets the stream, whereas quinn would finish it as if all data had been
/// sent.
pub(super) struct Stream(Option<(Sender, Receiver)>);

/// The first frame of a stream.
pub(super) enum FirstFrame {
    /// A tunnel.
    Open(OpenFrame, Purpose),
    /// The dialing end closes the circuit.
    Closing,
    /// The other end of a flow opens a lane for it.
    Lane(LaneFrame),
    /// The other end detaches the circuit's flows.
    Detach,
    /// The other end asks about a detached flow.
    Attach(AttachFrame),
    /// The other end opens a trunk.
    Trunk,
    /// The other end sends its credit notices.
    Credit,
}

impl FirstFrame {
    fn read(bytes: &[u8]) -> Result<Self, ResetCode> {
        if let Ok(frame) = codec::decode::<OpenFrame>(bytes) {
            return Ok(Self::Open(frame, Purpose::Connection));
        }
        if let Ok(RequestsFrame { open }) = codec::decode(bytes) {
            return Ok(Self::Open(open, Purpose::Requests(BackendId::MAIN)));
        }
        if let Ok(BackendFrame { open, backend }) = codec::decode(bytes) {
            return Ok(Self::Open(open, Purpose::Requests(backend)));
        }
        if codec::decode::<CircuitCloseFrame>(bytes).is_ok() {
            return Ok(Self::Closing);
        }
        if let Ok(frame) = codec::decode::<LaneFrame>(bytes) {
            return Ok(Self::Lane(frame));
        }
        if let Ok(frame) = codec::decode::<AttachFrame>(bytes) {
            return Ok(Self::Attach(frame));
        }
        if codec::decode::<DetachFrame>(bytes).is_ok() {
            return Ok(Self::Detach);
        }
        if codec::decode::<TrunkFrame>(bytes).is_ok() {
            return Ok(Self::Trunk);
        }
        if codec::decode::<CreditFrame>(bytes).is_ok() {
            return Ok(Self::Credit);
        }
        let test = codec::decode::<LinkTestFrame>(bytes).map_err(|_| ResetCode::NotGranted)?;
        Ok(Self::Open(test.open, Purpose::Test(test.kind)))
    }
}

/// What a tunnel carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// One connection to the link's target.
    Connection,
    /// One connection to a backend of a replica, on which the target's node admits each request.
    Requests(BackendId),
    /// Test traffic that the target's node handles itself.
    Test(LinkTestKind),
}

impl Purpose {
    pub(super) const fn test(self) -> Option<LinkTestKind> {
        match self {
            Self::Test(kind) => Some(kind),
            Self::Connection | Self::Requests(_) => None,
        }
    }

    /// Downgrades the purpose to one that the other end supports. A node at format level 1 supports only plain
    /// connections, so each connection to it carries one request.
    pub(super) fn on(self, circuit: &Connection) -> Self {
        if self == Self::Requests(BackendId::MAIN) && circuit.level() == Level::FIRST { Self::Connection } else { self }
    }
}

/// Why a stream did not open.
pub(super) enum StreamError {
    /// The circuit ended before anything was written to the stream.
    Before(String),
    /// The circuit ended while the first frame was being sent, so the frame may have arrived.
    During(String),
}

impl Stream {
    pub(super) const fn new(send: Sender, receive: Receiver) -> Self {
        Self(Some((send, receive)))
    }

    /// Opens a stream that starts with `frame`. If the other end's stream limit is reached, this waits until `limit`
    /// completes.
    pub(super) async fn open(
        circuit: &Connection,
        frame: &[u8],
        limit: impl Future<Output = ()>,
    ) -> Result<Self, StreamError> {
        Self::open_if(circuit, frame, limit, |_| true).await
    }

    /// Like `open`, but fails if `may_use` rejects the stream's number because a handover has started.
    pub(super) async fn open_if(
        circuit: &Connection,
        frame: &[u8],
        limit: impl Future<Output = ()>,
        may_use: impl FnOnce(u64) -> bool,
    ) -> Result<Self, StreamError> {
        let lost = |error: &dyn std::fmt::Display| format!("the circuit ended: {error}");
        let opened = tokio::select! {
            biased;
            opened = circuit.quinn().open_bi() => opened,
            () = limit => return Err(StreamError::Before("the peer cannot accept more connections right \
                now".to_owned())),
        };
        let (send, receive) = opened.map_err(|error| StreamError::Before(lost(&error)))?;
        let is_refused = !may_use(send.id().into());
        let mut stream = Self::new(send, receive);
        if is_refused {
            stream.end(ResetCode::Withdrawn);
            return Err(StreamError::Before("one of the two nodes is reloading".to_owned()));
        }
        if let Some((send, _)) = stream.halves() {
            let written = send.write_all(&framed(frame)).await;
            written.map_err(|error| StreamError::During(lost(&error)))?;
        }
        Ok(stream)
    }

    /// Returns both halves, unless the stream was ended or taken.
    pub(super) const fn halves(&mut self) -> Option<(&mut Sender, &mut Receiver)> {
        match &mut self.0 {
            Some((send, receive)) => Some((send, receive)),
            None => None,
        }
    }

    /// Takes both halves. The caller becomes responsible for resetting them.
    pub(super) const fn take(&mut self) -> Option<(Sender, Receiver)> {
        self.0.take()
    }

    /// Resets both halves.
    pub(super) fn end(&mut self, code: ResetCode) {
        let Some((mut send, mut receive)) = self.0.take() else { return };
        // An error means that the stream has already ended.
        let _ = send.reset((code as u32).into());
        let _ = receive.stop((code as u32).into());
    }

    /// Withdraws the tunnel and waits for the target's reset code. Returns `None` if the circuit ends first, or if the
    /// target sends data.
    pub(super) async fn withdraw(&mut self) -> Option<ResetCode> {
        let (send, receive) = self.halves()?;
        // An error means that the target has already stopped the stream.
        let _ = send.reset((ResetCode::Withdrawn as u32).into());
        if receive.read_chunk(1, true).await.is_ok() {
            return None;
        }
        let code = receive.received_reset().await.ok().flatten()?;
        Some(ResetCode::from_number(code.into_inner()))
    }

    /// Reads the first frame. An error is the code to reset the stream with.
    pub(super) async fn first(&mut self) -> Result<FirstFrame, ResetCode> {
        let (_, receive) = self.halves().ok_or(ResetCode::NotGranted)?;
        let bytes = read_frame(receive, OPEN_FRAME_BYTES_MAX).await?;
        let Ok(CertifiedFrame { key_signature, frame }) = codec::decode(&bytes) else {
            return FirstFrame::read(&bytes);
        };
        let FirstFrame::Open(mut open, purpose) = FirstFrame::read(&frame)? else { return Err(ResetCode::NotGranted) };
        open.grant.key_signature = key_signature;
        Ok(FirstFrame::Open(open, purpose))
    }

    /// Completes when the consumer withdraws its tunnel.
    pub(super) async fn withdrawn(&mut self) {
        if let Some((_, receive)) = self.halves()
            && let Ok(Some(code)) = with_revocable_waker(receive.received_reset()).await
            && is_withdrawn(code.into_inner())
        {
            return;
        }
        // Any other end is seen by the next read.
        std::future::pending::<()>().await;
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.end(ResetCode::Stopping);
    }
}

fn is_withdrawn(code: u64) -> bool {
    ResetCode::from_number(code) == ResetCode::Withdrawn
}

/// Prefixes a frame with its length.
pub(super) fn framed(frame: &[u8]) -> Vec<u8> {
    [&(frame.len() as u32).to_be_bytes()[..], frame].concat()
}

/// Reads the next frame. On failure, returns the code to reset the stream with.
pub(super) async fn read_frame(receive: &mut Receiver, bytes_max: usize) -> Result<Vec<u8>, ResetCode> {
    let mut length = [0; 4];
    read(receive, &mut length).await?;
    let length = u32::from_be_bytes(length) as usize;
    if length > bytes_max {
        return Err(ResetCode::NotGranted);
    }
    let mut bytes = vec![0; length];
    read(receive, &mut bytes).await?;
    Ok(bytes)
}

/// A reset may overtake the frame, so a withdrawn tunnel must also get the matching reply here.
async fn read(receive: &mut Receiver, bytes: &mut [u8]) -> Result<(), ResetCode> {
    if receive.read_exact(bytes).await.is_ok() {
        return Ok(());
    }
    match receive.received_reset().await {
        Ok(Some(code)) if is_withdrawn(code.into_inner()) => Err(ResetCode::NotConnected),
        _ => Err(ResetCode::NotGranted),
    }
}
