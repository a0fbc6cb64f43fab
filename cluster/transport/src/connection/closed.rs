//! Describes why a connection was closed, with a stable code and a message from either end.

use core::fmt;

use quinn::{ConnectionError, VarInt};

/// Why this end closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum CloseCode {
    /// The connection is no longer needed.
    Done = 0,
    /// The peer's certificate, protocol or role was rejected.
    Refused = 1,
    /// The peer's certificate expired, and the peer did not present a newer one.
    CertificateExpired = 2,
    /// The peer's certificate was revoked.
    CertificateRevoked = 3,
    /// A newer connection from the same peer replaced this one.
    Replaced = 4,
    /// This node is stopping.
    Stopping = 5,
    /// This node has no capacity for the connection.
    Busy = 6,
    /// The peer violated the protocol.
    Protocol = 7,
}

impl CloseCode {
    /// The code as text.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Done => "DONE",
            Self::Refused => "REFUSED",
            Self::CertificateExpired => "CERTIFICATE_EXPIRED",
            Self::CertificateRevoked => "CERTIFICATE_REVOKED",
            Self::Replaced => "REPLACED",
            Self::Stopping => "STOPPING",
            Self::Busy => "BUSY",
            Self::Protocol => "PROTOCOL",
        }
    }
}

/// Which end, or what, ended a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClosedBy {
    /// This end.
    Local,
    Peer,
    /// Neither end closed the connection. The peer became unreachable or lost its state, or the handshake failed
    /// locally.
    Network,
}

/// How a connection ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CloseReason {
    /// The side that ended it.
    pub by: ClosedBy,
    /// The stable code: a [`CloseCode`], a code of [`postroad_trust::TrustError`], or `SILENT`, `PEER_RESTARTED`,
    /// `TLS`, `PROTOCOL`, `VERSION`.
    pub code: String,
    /// The message, without the code.
    pub reason: String,
}

/// Longer reasons are truncated. Postroad's own reasons are all shorter than this.
const REASON_CHARACTERS_MAX: usize = 500;

impl CloseReason {
    /// Closed by this end.
    pub(crate) fn local(word: &str, reason: &str) -> Self {
        Self { by: ClosedBy::Local, code: word.to_owned(), reason: reason.to_owned() }
    }

    fn network(code: &str, reason: impl Into<String>) -> Self {
        Self { by: ClosedBy::Network, code: code.to_owned(), reason: reason.into() }
    }

    /// The peer dropped the connection while this process was frozen.
    pub(crate) fn after_pause() -> Self {
        Self::network("SILENT", "the connection timed out while this node was paused")
    }

    /// Extracts the reason from a connection error.
    pub(crate) fn from_error(error: &ConnectionError) -> Self {
        match error {
            ConnectionError::ApplicationClosed(close) => Self::read(ClosedBy::Peer, &close.reason, "CLOSED"),
            ConnectionError::ConnectionClosed(close) => {
                Self::read(ClosedBy::Peer, &close.reason, transport_error_name(close.error_code))
            }
            ConnectionError::TransportError(error) => {
                Self::read(ClosedBy::Network, error.reason.as_bytes(), transport_error_name(error.code))
            }
            ConnectionError::TimedOut => Self::network("SILENT", "the peer stopped responding"),
            ConnectionError::Reset => Self::network("PEER_RESTARTED", "the peer no longer recognizes this connection"),
            ConnectionError::LocallyClosed => Self::local(CloseCode::Done.as_str(), "this node closed it"),
            ConnectionError::VersionMismatch => {
                Self::network("VERSION", "the peer and this release have no QUIC version in common")
            }
            ConnectionError::CidsExhausted => Self::network("BUSY", "this endpoint has too many connections"),
        }
    }

    /// Extracts the reason from a handshake error. It is not attributed to the peer, because anyone on the path can
    /// forge a close until the handshake is complete.
    pub(crate) fn from_handshake_error(error: &ConnectionError) -> Self {
        Self { by: ClosedBy::Network, ..Self::from_error(error) }
    }

    /// Parses `CODE: message`, after stripping the prefix that rustls adds to TLS errors.
    fn read(by: ClosedBy, bytes: &[u8], otherwise: &str) -> Self {
        let text: String = String::from_utf8_lossy(bytes)
            .chars()
            .map(|character| if character.is_control() { ' ' } else { character })
            .take(REASON_CHARACTERS_MAX)
            .collect();
        let own = text.strip_prefix("unexpected error: ").unwrap_or(&text);
        match own.split_once(": ") {
            Some((code, reason)) if is_code(code) => Self { by, code: code.to_owned(), reason: reason.to_owned() },
            _ if text.is_empty() => Self { by, code: otherwise.to_owned(), reason: "no reason given".to_owned() },
            _ => Self { by, code: otherwise.to_owned(), reason: text },
        }
    }
}

fn is_code(text: &str) -> bool {
    (2..=40).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_')
}

fn transport_error_name(code: quinn::TransportErrorCode) -> &'static str {
    match u64::from(code) {
        0x100..=0x1ff => "TLS",
        2 => "BUSY",
        _ => "PROTOCOL",
    }
}

/// Closes the connection with the text `WORD: reason`, so that the peer receives both.
pub(crate) fn close(quinn: &quinn::Connection, word: &str, code: CloseCode, reason: &str) {
    quinn.close(VarInt::from_u32(code as u32), format!("{word}: {reason}").as_bytes());
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let who = match self.by {
            ClosedBy::Local => "closed here",
            ClosedBy::Peer => "closed by the peer",
            ClosedBy::Network => "lost",
        };
        write!(f, "{who}: {} ({})", self.reason, self.code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn close_reason_is_parsed_into_code_and_message() {
        let table: [(&[u8], &str, &str); 6] = [
            (b"STOPPING: n1 stops", "STOPPING", "n1 stops"),
            (b"unexpected error: CERTIFICATE_EXPIRED: it ended", "CERTIFICATE_EXPIRED", "it ended"),
            (b"received fatal alert: BadCertificate", "TLS", "received fatal alert: BadCertificate"),
            (b"", "TLS", "no reason given"),
            (b"A\x1b[31m: \n", "TLS", "A [31m:  "),
            (b"\xff\xfe", "TLS", "\u{fffd}\u{fffd}"),
        ];
        for (bytes, code, reason) in table {
            let closed = CloseReason::read(ClosedBy::Peer, bytes, "TLS");
            assert_eq!((closed.code.as_str(), closed.reason.as_str()), (code, reason));
        }
        assert_eq!(CloseReason::read(ClosedBy::Peer, &[b'a'; 9_000], "TLS").reason.len(), REASON_CHARACTERS_MAX);
        // Otherwise a single forged packet could tell a node that it was removed from its cluster.
        let forged = quinn::ConnectionClose {
            error_code: quinn::TransportErrorCode::NO_ERROR,
            frame_type: None,
            reason: bytes::Bytes::from_static(b"CERTIFICATE_REVOKED: x"),
        };
        let closed = CloseReason::from_handshake_error(&ConnectionError::ConnectionClosed(forged));
        assert_eq!((closed.by, closed.code.as_str()), (ClosedBy::Network, "CERTIFICATE_REVOKED"));
        assert_eq!(CloseReason::local("DONE", "so it is").to_string(), "closed here: so it is (DONE)");
    }
}
