//! A session of Media over QUIC. WebTransport puts a prefix before each stream and datagram and has other numbers for error
//! codes; nothing above this module knows the difference.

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

/// The settings of a connection that is pinged at this interval while it is idle, and is given up after this silence.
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

/// A session whose own SETUP is sent. It is closed when it is dropped.
pub struct Session {
    pub connection: Connection,
    /// The draft that it speaks.
    pub draft: u8,
    web: Option<web::WebTransport>,
    control: Mutex<Option<Sender>>,
    read_ahead_bytes: std::sync::Mutex<usize>,
}

impl Session {
    /// Begins the session of a connection that this end has dialled for a draft.
    pub async fn open(connection: Connection, draft: u8, setup: &Message) -> Result<Arc<Self>, StreamError> {
        Self::new(connection, draft, None).begin(setup).await
    }

    /// Begins the session of a client, in one of these drafts.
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

    /// Path and query of the URL, if it is WebTransport.
    pub fn web_path(&self) -> Option<&str> {
        self.web.as_ref().map(|web| web.path.as_str())
    }

    /// Changes how many bytes were read from its streams and still wait. The other end gets no credit for those.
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

    /// Opens a unidirectional stream with QUIC's priority.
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

    /// The next unidirectional stream of the other end.
    pub async fn accept_uni(&self) -> Result<Receiver, StreamError> {
        let prefix = self.web.as_ref().map(|web| web.uni_prefix.clone());
        Ok(Receiver::new(self.connection.accept_uni().await?, self.codes(), prefix))
    }

    /// The stream of its next request.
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

    /// Sends a datagram. One that is too large for the path is lost, as any may be.
    pub fn send_datagram(&self, datagram: &[u8]) {
        let _ = self.connection.send_datagram([self.datagram_prefix(), datagram].concat().into());
    }

    /// The next datagram.
    pub async fn datagram(&self) -> Result<Bytes, StreamError> {
        loop {
            let datagram = self.connection.read_datagram().await?;
            if let Some(own) = datagram.strip_prefix(self.datagram_prefix()) {
                return Ok(datagram.slice_ref(own));
            }
        }
    }

    /// Ends it with one of [`wire::close`], unless it has ended.
    pub fn close(&self, code: u32, reason: &str) {
        if !self.is_closed() {
            self.connection.close(self.codes().encode(code), reason.as_bytes());
        }
    }

    /// Whether it has ended.
    pub fn is_closed(&self) -> bool {
        self.connection.close_reason().is_some()
    }

    /// The code with which the other end has ended it.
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
