//! Builds the error that a client receives when no database node is available. The error uses the client's own protocol
//! and replaces the handshake (DB-6).
//!
//! In MySQL the server speaks first, so the error is sent immediately. In PostgreSQL the client speaks first. Its
//! encryption requests are declined, because there is no server to encrypt with. Its startup message is then read to
//! the end, because closing a connection with unread bytes resets it and the client would never see the error.

use serde::{Deserialize, Serialize};

use super::database::settings::{Language, Port, Protocol};
use crate::limits::STARTUP_BYTES_MAX;

/// The MySQL error code for "no node available". Other balancers use the same number.
const MYSQL_CODE: u16 = 9_043;
/// PostgreSQL's code: `cannot_connect_now`, which drivers treat as a reason to retry.
const POSTGRES_CODE: &str = "57P03";

/// The codes of a PostgreSQL client's first message.
pub(super) const CANCEL: u32 = 80_877_102;
const SSL: u32 = 80_877_103;
const GSS_ENCRYPTION: u32 = 80_877_104;

/// The size of the length and code fields that start each of these messages.
pub(super) const PREFIX_BYTES: usize = 8;

/// Returns the human-readable error message.
#[must_use]
pub const fn describe(port: Port, language: Language) -> &'static str {
    match (language, port) {
        (Language::En, Port::Rw) => "no node available for RW connections",
        (Language::En, Port::Ro) => "no node available for RO connections",
        (Language::Fr, Port::Rw) => "aucun nœud disponible pour les connexions RW",
        (Language::Fr, Port::Ro) => "aucun nœud disponible pour les connexions RO",
    }
}

/// The caller's next action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Write these bytes, then continue reading.
    Reply(Vec<u8>),
    /// Continue reading.
    Read,
    /// Write these bytes, if any, and close the connection without reading further.
    End(Vec<u8>),
}

/// The state machine that rejects one connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientError {
    protocol: Protocol,
    message: String,
    /// The bytes read so far of the client's current message. At most [`PREFIX_BYTES`] are kept.
    beginning: Vec<u8>,
    /// The number of unread bytes in the startup message.
    rest: usize,
    /// Whether the client has requested TLS and GSSAPI encryption, respectively. Each request is declined once.
    declined: [bool; 2],
    ended: bool,
}

impl ClientError {
    /// Prepares to reject a connection to `port`.
    #[must_use]
    pub fn new(protocol: Protocol, port: Port, language: Language) -> Self {
        let message = describe(port, language).to_owned();
        Self { protocol, message, beginning: Vec::new(), rest: 0, declined: [false; 2], ended: false }
    }

    /// Returns the first step, before anything has been read.
    #[must_use]
    pub fn begin(&mut self) -> Step {
        match self.protocol {
            Protocol::Mysql => self.end(mysql_error(&self.message)),
            Protocol::Postgres => Step::Read,
        }
    }

    /// Returns the maximum number of bytes to read next, so that no read passes the end of a message.
    #[must_use]
    pub fn wanted(&self) -> usize {
        match () {
            () if self.ended => 0,
            () if self.rest > 0 => self.rest,
            () => PREFIX_BYTES - self.beginning.len(),
        }
    }

    /// Processes the bytes that were read, which must not exceed [`ClientError::wanted`].
    #[must_use]
    pub fn take(&mut self, bytes: &[u8]) -> Step {
        if bytes.len() > self.wanted() {
            return self.end(Vec::new());
        }
        if self.rest > 0 {
            self.rest -= bytes.len();
            return if self.rest == 0 { self.end(postgres_error(&self.message)) } else { Step::Read };
        }
        self.beginning.extend_from_slice(bytes);
        let Some((length, code)) = self.message() else { return Step::Read };
        self.beginning.clear();
        match code {
            SSL if length == PREFIX_BYTES && !self.declined[0] => self.decline(0),
            GSS_ENCRYPTION if length == PREFIX_BYTES && !self.declined[1] => self.decline(1),
            // The protocol defines no reply to a cancel request or to a repeated encryption request.
            SSL | GSS_ENCRYPTION | CANCEL => self.end(Vec::new()),
            _ if !(PREFIX_BYTES..=STARTUP_BYTES_MAX).contains(&length) => self.end(Vec::new()),
            _ if length == PREFIX_BYTES => self.end(postgres_error(&self.message)),
            _ => {
                self.rest = length - PREFIX_BYTES;
                Step::Read
            }
        }
    }

    /// Returns the length and code of the current message once both have been read.
    fn message(&self) -> Option<(usize, u32)> {
        let number = |bytes: &[u8]| u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
        let bytes = &self.beginning;
        (bytes.len() == PREFIX_BYTES).then(|| (number(bytes) as usize, number(&bytes[4..])))
    }

    fn decline(&mut self, which: usize) -> Step {
        self.declined[which] = true;
        Step::Reply(b"N".to_vec())
    }

    fn end(&mut self, bytes: Vec<u8>) -> Step {
        self.ended = true;
        Step::End(bytes)
    }
}

/// Builds the error packet that replaces the server's greeting. It has no SQL state, because no capabilities have been
/// negotiated yet.
fn mysql_error(message: &str) -> Vec<u8> {
    let mut packet = vec![0xff];
    packet.extend(MYSQL_CODE.to_le_bytes());
    packet.extend(message.as_bytes());
    // The length takes three bytes. The fourth byte is the sequence number.
    let mut bytes = (packet.len() as u32).to_le_bytes().to_vec();
    bytes.extend(packet);
    bytes
}

fn postgres_error(message: &str) -> Vec<u8> {
    let mut fields = Vec::new();
    for (field, value) in [(b'S', "FATAL"), (b'V', "FATAL"), (b'C', POSTGRES_CODE), (b'M', message)] {
        fields.push(field);
        fields.extend(value.as_bytes());
        fields.push(0);
    }
    fields.push(0);
    let mut bytes = vec![b'E'];
    bytes.extend((fields.len() as u32 + 4).to_be_bytes());
    bytes.extend(fields);
    bytes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn postgres() -> ClientError {
        let mut refusal = ClientError::new(Protocol::Postgres, Port::Rw, Language::En);
        assert_eq!(refusal.begin(), Step::Read);
        refusal
    }

    fn request(code: u32) -> Vec<u8> {
        [8_u32.to_be_bytes(), code.to_be_bytes()].concat()
    }

    fn startup() -> Vec<u8> {
        let parameters = b"user\0alice\0database\0shop\0\0";
        let length = (8 + parameters.len()) as u32;
        [&length.to_be_bytes()[..], &196_608_u32.to_be_bytes(), parameters].concat()
    }

    /// Feeds bytes in reads of at most `size`; returns every step but [`Step::Read`].
    fn give(refusal: &mut ClientError, mut bytes: &[u8], size: usize) -> Vec<Step> {
        let mut steps = Vec::new();
        while !bytes.is_empty() && refusal.wanted() > 0 {
            let (part, rest) = bytes.split_at(refusal.wanted().min(size).min(bytes.len()));
            bytes = rest;
            match refusal.take(part) {
                Step::Read => {}
                step => steps.push(step),
            }
        }
        steps
    }

    #[test]
    fn a_mysql_client_reads_error_9043_in_place_of_the_greeting() {
        let mut refusal = ClientError::new(Protocol::Mysql, Port::Rw, Language::En);
        let wanted = b"\x27\0\0\0\xff\x53\x23no node available for RW connections";
        assert_eq!(refusal.begin(), Step::End(wanted.to_vec()));
        assert_eq!(refusal.wanted(), 0);
        let mut french = ClientError::new(Protocol::Mysql, Port::Ro, Language::Fr);
        let Step::End(bytes) = french.begin() else { panic!("expected an immediate reply") };
        assert_eq!(&bytes[7..], "aucun nœud disponible pour les connexions RO".as_bytes());
        assert_eq!(usize::from(bytes[0]), bytes.len() - 4, "the length counts bytes, not characters");
    }

    // DB-6
    #[test]
    fn postgres_client_gets_the_error_after_encryption_is_declined() {
        let error = b"E\0\0\0\x40SFATAL\0VFATAL\0C57P03\0Mno node available for RW connections\0\0".to_vec();
        let no = Step::Reply(b"N".to_vec());
        let end = Step::End(error);
        for size in [1, 7, usize::MAX] {
            assert_eq!(give(&mut postgres(), &startup(), size), std::slice::from_ref(&end));
            let all = [request(GSS_ENCRYPTION), request(SSL), startup()].concat();
            assert_eq!(give(&mut postgres(), &all, size), [no.clone(), no.clone(), end.clone()]);
        }
    }

    #[test]
    fn invalid_postgres_message_gets_no_response() {
        let nothing = Step::End(Vec::new());
        let cancel = [&16_u32.to_be_bytes()[..], &CANCEL.to_be_bytes(), &[0; 8]].concat();
        let tls = b"\x16\x03\x01\x02\0\x01\0\x01".to_vec();
        let large = [((STARTUP_BYTES_MAX + 1) as u32).to_be_bytes(), 196_608_u32.to_be_bytes()].concat();
        let small = [7_u32.to_be_bytes(), 196_608_u32.to_be_bytes()].concat();
        for bytes in [cancel, tls, large, small] {
            assert_eq!(give(&mut postgres(), &bytes, usize::MAX), std::slice::from_ref(&nothing), "{bytes:?}");
        }
        let twice = [request(SSL), request(SSL)].concat();
        assert_eq!(give(&mut postgres(), &twice, usize::MAX), [Step::Reply(b"N".to_vec()), nothing.clone()]);
        assert_eq!(postgres().take(&[0; 9]), nothing, "more bytes were passed than requested");
    }

    proptest! {
        #[test]
        fn arbitrary_input_never_panics_or_reads_forever(bytes in proptest::collection::vec(any::<u8>(), 0..200), size in 1_usize..20) {
            let mut refusal = postgres();
            let steps = give(&mut refusal, &bytes, size);
            prop_assert!(steps.len() <= 3);
            prop_assert!(refusal.beginning.len() < PREFIX_BYTES && refusal.wanted() <= STARTUP_BYTES_MAX);
        }
    }
}
