//! Why a connection has ended: a stable code and a sentence, from either end.

use core::fmt;

use quinn::{ConnectionError, VarInt};

/// Why this end closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum CloseCode {
    /// It is not needed any more.
    Done = 0,
    /// The peer's certificate, its protocol or its role was refused.
    Refused = 1,
    /// The peer's certificate has expired and it did not prove a newer one.
    CertificateExpired = 2,
    /// The peer's certificate was revoked.
    CertificateRevoked = 3,
    /// Another connection of the same peer has taken over.
    Replaced = 4,
    /// This node is stopping.
    Stopping = 5,
    /// This node has no room for it.
    Busy = 6,
    /// The peer broke the protocol.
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
    /// Neither end closed it: the peer fell silent, lost its state, or the handshake failed here.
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
    /// The sentence, without the code.
    pub reason: String,
}

/// The longest reason that is read; those of our own peers are shorter.
const REASON_CHARACTERS_MAX: usize = 500;

impl CloseReason {
    /// Closed by this end.
    pub(crate) fn here(word: &str, reason: &str) -> Self {
        Self { by: ClosedBy::Local, code: word.to_owned(), reason: reason.to_owned() }
    }

    fn network(code: &str, reason: impl Into<String>) -> Self {
        Self { by: ClosedBy::Network, code: code.to_owned(), reason: reason.into() }
    }

    /// The reason in a connection's error.
    pub(crate) fn of(error: &ConnectionError) -> Self {
        match error {
            ConnectionError::ApplicationClosed(close) => Self::read(ClosedBy::Peer, &close.reason, "CLOSED"),
            ConnectionError::ConnectionClosed(close) => {
                Self::read(ClosedBy::Peer, &close.reason, transport_error_name(close.error_code))
            }
            ConnectionError::TransportError(error) => {
                Self::read(ClosedBy::Network, error.reason.as_bytes(), transport_error_name(error.code))
            }
            ConnectionError::TimedOut => Self::network("SILENT", "the peer has fallen silent"),
            ConnectionError::Reset => {
                Self::network("PEER_RESTARTED", "the peer does not know this connection any more")
            }
            ConnectionError::LocallyClosed => Self::here(CloseCode::Done.as_str(), "this end has closed it"),
            ConnectionError::VersionMismatch => {
                Self::network("VERSION", "the peer and this release have no version of QUIC in common")
            }
            ConnectionError::CidsExhausted => Self::network("BUSY", "this endpoint has too many connections"),
        }
    }

    /// The reason in the error of a handshake. It is not attributed to the peer, because anybody on the path can forge
    /// a close until the handshake is complete.
    pub(crate) fn of_handshake(error: &ConnectionError) -> Self {
        Self { by: ClosedBy::Network, ..Self::of(error) }
    }

    /// Splits `CODE: sentence`. TLS errors have a prefix of rustls.
    fn read(by: ClosedBy, bytes: &[u8], otherwise: &str) -> Self {
        let text: String = String::from_utf8_lossy(bytes)
            .chars()
            .map(|character| if character.is_control() { ' ' } else { character })
            .take(REASON_CHARACTERS_MAX)
            .collect();
        let own = text.strip_prefix("unexpected error: ").unwrap_or(&text);
        match own.split_once(": ") {
            Some((code, reason)) if is_code(code) => Self { by, code: code.to_owned(), reason: reason.to_owned() },
            _ if text.is_empty() => Self { by, code: otherwise.to_owned(), reason: "it gave no reason".to_owned() },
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

/// Closes with `WORD: reason`, so that the peer reads both.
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
    fn reasons_are_split() {
        let table: [(&[u8], &str, &str); 6] = [
            (b"STOPPING: n1 stops", "STOPPING", "n1 stops"),
            (b"unexpected error: CERTIFICATE_EXPIRED: it ended", "CERTIFICATE_EXPIRED", "it ended"),
            (b"received fatal alert: BadCertificate", "TLS", "received fatal alert: BadCertificate"),
            (b"", "TLS", "it gave no reason"),
            (b"A\x1b[31m: \n", "TLS", "A [31m:  "),
            (b"\xff\xfe", "TLS", "\u{fffd}\u{fffd}"),
        ];
        for (bytes, code, reason) in table {
            let closed = CloseReason::read(ClosedBy::Peer, bytes, "TLS");
            assert_eq!((closed.code.as_str(), closed.reason.as_str()), (code, reason));
        }
        assert_eq!(CloseReason::read(ClosedBy::Peer, &[b'a'; 9_000], "TLS").reason.len(), REASON_CHARACTERS_MAX);
        // Else a single packet could tell a node that it was removed from its cluster.
        let forged = quinn::ConnectionClose {
            error_code: quinn::TransportErrorCode::NO_ERROR,
            frame_type: None,
            reason: bytes::Bytes::from_static(b"CERTIFICATE_REVOKED: x"),
        };
        let closed = CloseReason::of_handshake(&ConnectionError::ConnectionClosed(forged));
        assert_eq!((closed.by, closed.code.as_str()), (ClosedBy::Network, "CERTIFICATE_REVOKED"));
        assert_eq!(CloseReason::here("DONE", "so it is").to_string(), "closed here: so it is (DONE)");
    }
}
