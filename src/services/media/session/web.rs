//! Establishes a WebTransport session: sends the HTTP/3 settings, and accepts the CONNECT request that selects the
//! draft.

use bytes::{Bytes, BytesMut};
use quinn::{Connection, RecvStream, SendStream};
use tokio::io::AsyncReadExt as _;
use web_transport_proto::{
    Capsule, ConnectRequest, ConnectResponse, Frame, Http3CapsuleReader, Settings, StreamUni, VarInt, http::StatusCode,
};

use super::stream::StreamError;
use crate::media::wire;

/// The ALPN name of HTTP/3.
pub const HTTP_3: &str = "h3";

/// The HTTP/3 code for a clean close.
const H3_NO_ERROR: u32 = 0x100;

/// The maximum number of bytes that a client may send after its request.
const CAPSULES_BYTES_MAX: u64 = 64 << 10;

/// The WebTransport session of a connection. Each connection has only one.
pub(super) struct WebTransport {
    pub(super) path: String,
    pub(super) uni_prefix: Bytes,
    pub(super) request_prefix: Bytes,
    pub(super) datagram_prefix: Bytes,
    /// Kept open, because closing either stream would end the session.
    _streams: [SendStream; 2],
}

/// Accepts the client's request, using the first of these drafts that the client offers.
pub(super) async fn accept(connection: &Connection, drafts: &[u8]) -> Result<(u8, WebTransport), StreamError> {
    let mut control = connection.open_uni().await?;
    let mut settings = Settings::default();
    settings.enable_webtransport(1);
    settings.write(&mut control).await.map_err(|_| StreamError::Closed)?;

    let (mut send, mut receive) = connection.accept_bi().await?;
    let request = ConnectRequest::read(&mut receive).await.ok();
    let draft = request
        .as_ref()
        .and_then(|request| drafts.iter().find(|draft| request.protocols.contains(&wire::protocol(**draft))));
    let Some((request, &draft)) = request.zip(draft) else {
        let _ = ConnectResponse::new(StatusCode::BAD_REQUEST).write(&mut send).await;
        let _ = send.finish();
        // Closing the connection now would lose the response.
        let _ = send.stopped().await;
        return Err(StreamError::Malformed);
    };
    let response = ConnectResponse::new(StatusCode::OK).with_protocol(wire::protocol(draft));
    response.write(&mut send).await.map_err(|_| StreamError::Closed)?;
    tokio::spawn(close_with(connection.clone(), receive));

    // This is the client's first request, so its stream id and the session id are 0.
    let id = VarInt::from_u32(0);
    let query = request.url.query().map_or_default(|query| format!("?{query}"));
    let web = WebTransport {
        path: format!("{}{query}", request.url.path()),
        uni_prefix: encode(&[StreamUni::WEBTRANSPORT.0, id]),
        request_prefix: encode(&[Frame::WEBTRANSPORT.0, id]),
        datagram_prefix: encode(&[id]),
        _streams: [control, send],
    };
    Ok((draft, web))
}

fn encode(integers: &[VarInt]) -> Bytes {
    let mut bytes = BytesMut::new();
    for integer in integers {
        integer.encode(&mut bytes);
    }
    bytes.freeze()
}

/// Closes the connection when the client ends its session.
async fn close_with(connection: Connection, request: RecvStream) {
    let mut capsules = Http3CapsuleReader::new(request.take(CAPSULES_BYTES_MAX));
    while let Ok(Some(Capsule::Grease { .. } | Capsule::Unknown { .. })) = capsules.read().await {}
    if connection.close_reason().is_none() {
        connection.close(H3_NO_ERROR.into(), b"");
    }
}
