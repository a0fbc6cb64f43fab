//! Finds the request boundaries in the bytes that an ingress sends on a reused connection.
//!
//! The replica's node rejects a request at its first byte if the replica may not receive it (AV-41). The parser
//! supports only what an ingress writes: HTTP/1.1, or HTTP/2 with one request at a time. It never modifies the bytes,
//! so any other input can only confuse the sender's own connection.

/// The number of bytes retained from each line. This fits the longest relevant line, `content-length: ` and 20 digits.
const LINE_BYTES: usize = 40;

/// The first line of HTTP/2 in lower case, and how many bytes of its preface follow the empty line (RFC 9113, 3.4).
const PREFACE: &[u8] = b"pri * http/2.0\r";
const PREFACE_REST: u64 = 6;

/// The size of a frame's header, and the type of the frame that opens a stream (RFC 9113, 4.1 and 6.2).
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 1;

/// The parser of one connection.
#[derive(Clone, Copy, Debug)]
pub struct RequestStarts {
    state: ParserState,
    /// The number of body or frame bytes to skip before parsing continues in `state`.
    skipped: u64,
    /// The start of the current line, or of the current frame header.
    seen: [u8; LINE_BYTES],
    seen_bytes: usize,
    has_had_request: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ParserState {
    BetweenRequests,
    /// In a request head, with what its lines have indicated so far.
    Head(Next),
    /// In HTTP/2, with the highest stream so far.
    Frames(u32),
    /// In the last request of the connection.
    Last,
}

/// What follows a head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Body(u64),
    Frames,
    /// A chunked body or another protocol, after which an ingress sends no further requests.
    Unbounded,
}

impl Default for RequestStarts {
    fn default() -> Self {
        Self {
            state: ParserState::BetweenRequests,
            skipped: 0,
            seen: [0; LINE_BYTES],
            seen_bytes: 0,
            has_had_request: false,
        }
    }
}

impl RequestStarts {
    /// Consumes the next bytes, and returns whether a request starts in them. The first request does not count, because
    /// the node already confirmed the connection for it.
    pub fn advance(&mut self, mut bytes: &[u8]) -> bool {
        let mut has_begun = false;
        while !bytes.is_empty() {
            let (taken, begins) = self.step(bytes);
            has_begun |= begins && core::mem::replace(&mut self.has_had_request, true);
            bytes = &bytes[taken..];
        }
        if crate::mutation::overlooks_requests() {
            return false;
        }
        has_begun
    }

    /// Whether the bytes so far end with a complete request or frame.
    #[must_use]
    pub const fn is_between(&self) -> bool {
        matches!(self.state, ParserState::BetweenRequests | ParserState::Frames(_))
            && self.skipped == 0
            && self.seen_bytes == 0
    }

    /// Returns the number of bytes consumed, and whether a request started.
    fn step(&mut self, bytes: &[u8]) -> (usize, bool) {
        if self.skipped > 0 {
            let taken = self.skipped.min(bytes.len() as u64);
            self.skipped -= taken;
            return (taken as usize, false);
        }
        match self.state {
            ParserState::Last => (bytes.len(), false),
            ParserState::BetweenRequests => {
                self.state = ParserState::Head(Next::Body(0));
                (0, true)
            }
            ParserState::Head(next) => {
                let end = bytes.iter().position(|byte| *byte == b'\n');
                self.keep(&bytes[..end.unwrap_or(bytes.len())], LINE_BYTES);
                let Some(end) = end else { return (bytes.len(), false) };
                self.end_line(next);
                (end + 1, false)
            }
            ParserState::Frames(highest) => {
                let taken = self.keep(bytes, FRAME_HEADER_BYTES);
                (taken, self.seen_bytes == FRAME_HEADER_BYTES && self.end_frame_header(highest))
            }
        }
    }

    /// Buffers bytes up to a total of `limit`, and returns how many were added.
    fn keep(&mut self, bytes: &[u8], limit: usize) -> usize {
        let count = bytes.len().min(limit - self.seen_bytes);
        self.seen[self.seen_bytes..][..count].copy_from_slice(&bytes[..count]);
        self.seen_bytes += count;
        count
    }

    fn end_line(&mut self, next: Next) {
        let line = &mut self.seen[..core::mem::take(&mut self.seen_bytes)];
        line.make_ascii_lowercase();
        let line = &*line;
        let length = |digits: &[u8]| str::from_utf8(digits).ok()?.trim_end().parse().ok();
        self.state = match (line, next) {
            (b"\r", Next::Body(bytes)) => {
                self.skipped = bytes;
                ParserState::BetweenRequests
            }
            (b"\r", Next::Frames) => {
                // The preface is not a request.
                self.skipped = PREFACE_REST;
                self.has_had_request = false;
                ParserState::Frames(0)
            }
            (b"\r", Next::Unbounded) => ParserState::Last,
            (PREFACE, _) => ParserState::Head(Next::Frames),
            _ if line.starts_with(b"transfer-encoding:") || line.starts_with(b"upgrade:") => {
                ParserState::Head(Next::Unbounded)
            }
            _ => match (line.strip_prefix(b"content-length: "), next) {
                (Some(digits), Next::Body(_)) => ParserState::Head(length(digits).map_or(Next::Unbounded, Next::Body)),
                _ => ParserState::Head(next),
            },
        };
    }

    /// Returns whether the frame opens a stream. Trailers use the same frame type, but on a stream that is already
    /// open.
    fn end_frame_header(&mut self, highest: u32) -> bool {
        let header = &self.seen;
        let stream = u32::from_be_bytes([header[5], header[6], header[7], header[8]]);
        let opens = header[3] == HEADERS && stream > highest;
        self.skipped = u32::from_be_bytes([0, header[0], header[1], header[2]]).into();
        self.state = ParserState::Frames(if opens { stream } else { highest });
        self.seen_bytes = 0;
        opens
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the parts in which a request starts. The result does not depend on how the bytes are split.
    fn starts(parts: &[&[u8]]) -> Vec<usize> {
        let found = [1, 2, 7, 1_000].map(|size| {
            let mut scanner = RequestStarts::default();
            let mut begins = |part: &[u8]| part.chunks(size).filter(|piece| scanner.advance(piece)).count() > 0;
            (0..parts.len()).filter(|index| begins(parts[*index])).collect::<Vec<_>>()
        });
        assert!(found.iter().all(|other| *other == found[0]), "{found:?}");
        found[0].clone()
    }

    fn frame(kind: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, 0], &stream.to_be_bytes(), payload].concat()
    }

    // A body may look like a request, but only a real request may be rejected. AV-41, with
    // `no_request_on_a_reused_connection_reaches_a_replica_without_its_lease` and
    // `a_replica_keeps_its_lease_while_it_gets_ready`.
    #[test]
    fn subsequent_requests_are_detected_at_their_first_byte() {
        let get = &b"GET / HTTP/1.1\r\nhost: a\r\n\r\n"[..];
        let post = b"POST / HTTP/1.1\r\nContent-Length: 27\r\nx-long-name-and-long-value: content-length: 5\r\n\r\n";
        assert_eq!(get.len(), 27);
        assert_eq!(starts(&[get, &get[..1], &get[1..], post, get, get]), [1, 3, 5]);
        for last in ["Transfer-Encoding: chunked", "upgrade: websocket\r\ncontent-length: 0"] {
            let last = format!("GET / HTTP/1.1\r\n{last}\r\n\r\n");
            assert_eq!(starts(&[get, last.as_bytes(), get, get]), [1], "{last}");
        }
    }

    #[test]
    fn http2_request_starts_with_a_new_stream() {
        let settings = frame(4, 0, &[]);
        let window = frame(8, 0, &[0, 0, 1, 0]);
        let first = frame(HEADERS, 1, b"head");
        let second = frame(HEADERS, 3, b"head");
        let data = frame(0, 1, &second);
        let trailers = frame(HEADERS, 1, b"trailers");
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
        assert_eq!(starts(&[preface, &settings, &first, &data, &trailers, &window, &second, &second]), [6]);
    }
}
