//! A Media over QUIC session, over raw QUIC or WebTransport. WebTransport prefixes each stream and datagram and maps
//! error codes differently. This module hides those differences.

mod stream;
mod web;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use postroad_runtime::locks::lock;
use quinn::{Connection, ConnectionError, TransportConfig, crypto::rustls::HandshakeData};
use tokio::sync::Mutex;

use self::stream::Codes;
pub use self::{
    stream::{Receiver, RequestStream, Sender, StreamError},
    web::HTTP_3,
};
use super::{
    limits::{
        DATAGRAM_BUFFER_BYTES, OBJECT_STREAMS_MAX, REQUESTS_MAX, SEND_WINDOW_BYTES, SESSION_WINDOW_BYTES,
        STREAM_WINDOW_BYTES,
    },
    wire::{self, Message, Setup},
};

/// Builds the QUIC transport settings with this keepalive interval and idle timeout.
pub fn transport(ping_interval: Duration, idle_timeout: Duration) -> TransportConfig {
    let mut config = TransportConfig::default();
    config
        .keep_alive_interval(Some(ping_interval))
        .max_idle_timeout(idle_timeout.try_into().ok())
        .max_concurrent_bidi_streams(REQUESTS_MAX.into())
        .max_concurrent_uni_streams(OBJECT_STREAMS_MAX.into())
        .send_window(SEND_WINDOW_BYTES)
        .stream_receive_window(STREAM_WINDOW_BYTES.into())
        .receive_window(SESSION_WINDOW_BYTES.into())
        .datagram_send_buffer_size(DATAGRAM_BUFFER_BYTES)
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES));
    config
}

/// A session that has sent its own SETUP. It is closed on drop.
pub struct Session {
    pub connection: Connection,
    /// The protocol draft in use.
    pub draft: u8,
    web: Option<web::WebTransport>,
    control: Mutex<Option<Sender>>,
    read_ahead_bytes: std::sync::Mutex<usize>,
}

impl Session {
    /// Starts a session on an outgoing connection that negotiated `draft`.
    pub async fn open(connection: Connection, draft: u8, setup: &Message) -> Result<Arc<Self>, StreamError> {
        Self::new(connection, draft, None).begin(setup).await
    }

    /// Starts a session on a client's connection, using one of these drafts.
    pub async fn accept(connection: Connection, drafts: &[u8]) -> Result<Arc<Self>, StreamError> {
        let handshake = connection.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
        let protocol = handshake.and_then(|handshake| handshake.protocol).unwrap_or_default();
        let (draft, web) = match drafts.iter().find(|draft| wire::protocol(**draft).as_bytes() == protocol) {
            Some(draft) => (*draft, None),
            None => web::accept(&connection, drafts).await.map(|(draft, web)| (draft, Some(web)))?,
        };
        Self::new(connection, draft, web).begin(&Setup::default().message("")).await
    }

    fn new(connection: Connection, draft: u8, web: Option<web::WebTransport>) -> Self {
        Self { connection, draft, web, control: Mutex::default(), read_ahead_bytes: 0.into() }
    }

    async fn begin(mut self, setup: &Message) -> Result<Arc<Self>, StreamError> {
        self.control = Mutex::new(Some(self.open_uni(0).await?));
        self.send_control(setup).await?;
        Ok(Arc::new(self))
    }

    /// Returns the URL's path and query if this is a WebTransport session.
    pub fn web_path(&self) -> Option<&str> {
        self.web.as_ref().map(|web| web.path.as_str())
    }

    /// Updates the number of bytes that have been read ahead and not yet forwarded. The peer gets no flow control
    /// credit for them.
    pub(super) fn count_read_ahead(&self, change: impl FnOnce(usize) -> usize) {
        let mut bytes = lock(&self.read_ahead_bytes);
        *bytes = change(*bytes);
        self.connection.set_receive_window(SESSION_WINDOW_BYTES.saturating_sub(*bytes as u32).into());
    }

    const fn codes(&self) -> Codes {
        if self.web.is_some() { Codes::WebTransport } else { Codes::Quic }
    }

    /// Sends a message on the control stream.
    pub async fn send_control(&self, message: &Message) -> Result<(), StreamError> {
        self.control.lock().await.as_mut().ok_or(StreamError::Closed)?.send(message).await
    }

    /// Opens a unidirectional stream with this QUIC priority.
    pub async fn open_uni(&self, priority: i32) -> Result<Sender, StreamError> {
        let stream = self.connection.open_uni().await?;
        let _ = stream.set_priority(priority);
        let mut sender = Sender::new(stream, self.codes());
        if let Some(web) = &self.web {
            sender.write(&mut [web.uni_prefix.clone()]).await?;
        }
        Ok(sender)
    }

    /// Opens the stream of a request.
    pub async fn open_request(&self) -> Result<RequestStream, StreamError> {
        let (send, receive) = self.connection.open_bi().await?;
        let mut sender = Sender::new(send, self.codes());
        if let Some(web) = &self.web {
            sender.write(&mut [web.request_prefix.clone()]).await?;
        }
        Ok(RequestStream { sender, receiver: Receiver::new(receive, self.codes(), None) })
    }

    /// Accepts the peer's next unidirectional stream.
    pub async fn accept_uni(&self) -> Result<Receiver, StreamError> {
        let prefix = self.web.as_ref().map(|web| web.uni_prefix.clone());
        Ok(Receiver::new(self.connection.accept_uni().await?, self.codes(), prefix))
    }

    /// Accepts the stream of the peer's next request.
    pub async fn accept_request(&self) -> Result<RequestStream, StreamError> {
        let (send, receive) = self.connection.accept_bi().await?;
        let prefix = self.web.as_ref().map(|web| web.request_prefix.clone());
        Ok(RequestStream {
            sender: Sender::new(send, self.codes()),
            receiver: Receiver::new(receive, self.codes(), prefix),
        })
    }

    fn datagram_prefix(&self) -> &[u8] {
        self.web.as_ref().map_or(&[], |web| &web.datagram_prefix)
    }

    /// Sends a datagram. A datagram that is too large for the path is dropped, like any other lost datagram.
    pub fn send_datagram(&self, datagram: &[u8]) {
        let _ = self.connection.send_datagram([self.datagram_prefix(), datagram].concat().into());
    }

    /// Receives the next datagram.
    pub async fn datagram(&self) -> Result<Bytes, StreamError> {
        loop {
            let datagram = self.connection.read_datagram().await?;
            if let Some(own) = datagram.strip_prefix(self.datagram_prefix()) {
                return Ok(datagram.slice_ref(own));
            }
        }
    }

    /// Closes the session with a code from [`wire::close`], unless it is already closed.
    pub fn close(&self, code: u32, reason: &str) {
        if !self.is_closed() {
            self.connection.close(self.codes().encode(code), reason.as_bytes());
        }
    }

    /// Whether the session is closed.
    pub fn is_closed(&self) -> bool {
        self.connection.close_reason().is_some()
    }

    /// Returns the code with which the peer closed the session.
    pub fn close_code(&self) -> Option<u32> {
        let ConnectionError::ApplicationClosed(close) = self.connection.close_reason()? else { return None };
        Some(self.codes().decode(close.error_code))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.close(wire::close::NO_ERROR, "");
    }
}
