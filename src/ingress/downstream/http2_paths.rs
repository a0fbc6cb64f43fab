//! Gets HTTP/2 request targets past the h2 crate, which rejects some of them.
//!
//! In each header block, `:path` is replaced with `/` and its value moves to a regular field at the end. This needs no
//! decompression. If the client adds its path to the HPACK table (RFC 7541), h2 adds `/` at the same index. That entry
//! is never larger, so h2's table contains every index that the client's table has.

use std::{collections::VecDeque, io};

use bytes::{Buf as _, Bytes};
use hyper::{Uri, header::HeaderName, http::request::Parts};
use tokio::io::ReadBuf;

use crate::path::target::{self, InvalidTarget};

const PATH_HEADER: &str = "postroad-path";

const PREFACE_BYTES: usize = 24;
const FRAME_HEAD_BYTES: usize = 9;
/// The protocol's default, which the ingress does not raise.
const FRAME_BYTES_MAX: usize = 16 << 10;

const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// The name `:path` as an HPACK string, in plain and Huffman encoding.
const PATH_NAMES: [&[u8]; 2] = [b"\x05:path", b"\x84\xb9\x58\xd3\x3f"];
const STATIC_ENTRIES: usize = 61;

/// A client's table holds 4 KiB. Each entry counts as at least 32 bytes, and Huffman coding uses less than 4 bytes per
/// input byte.
const ENTRIES_MAX: usize = 128;
const TABLE_BYTES_MAX: usize = 16 << 10;

pub(super) struct Http2Paths {
    /// The number of upcoming bytes that pass through unchanged.
    passing: usize,
    /// The header block that is still being received.
    block: Option<Block>,
    block_bytes_max: usize,
    /// The rest of a rewritten block.
    output: Bytes,
    /// A mirror of the client's table, newest first. Each entry is an encoded path, or empty for any other field.
    table: VecDeque<Box<[u8]>>,
    table_bytes: usize,
}

struct Block {
    /// The header of the block's first frame.
    head: [u8; FRAME_HEAD_BYTES],
    payload: Vec<u8>,
    /// Includes frame headers, so that empty frames count too.
    received: usize,
}

impl Http2Paths {
    pub(super) fn new(header_bytes: usize) -> Self {
        Self {
            passing: PREFACE_BYTES,
            block: None,
            // A head that is moderately too large should still get a 431 response.
            block_bytes_max: 2 * header_bytes + FRAME_BYTES_MAX,
            output: Bytes::new(),
            table: VecDeque::new(),
            table_bytes: 0,
        }
    }

    /// Moves bytes from `input` to `buffer` until the buffer is full or the input ends in an incomplete frame.
    pub(super) fn rewrite(&mut self, input: &mut &[u8], buffer: &mut ReadBuf<'_>) -> io::Result<()> {
        while buffer.remaining() > 0 {
            if !self.output.is_empty() {
                let count = self.output.len().min(buffer.remaining());
                buffer.put_slice(&self.output.split_to(count));
                continue;
            }
            if self.passing > 0 && !input.is_empty() {
                let count = self.passing.min(input.len()).min(buffer.remaining());
                buffer.put_slice(&input[..count]);
                input.advance(count);
                self.passing -= count;
                continue;
            }
            let Some(&head) = input.first_chunk::<FRAME_HEAD_BYTES>() else { break };
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            let end = FRAME_HEAD_BYTES + length;
            // h2 closes the connection on an oversized frame and tells the client why.
            if length > FRAME_BYTES_MAX || head[3] != HEADERS && self.block.is_none() {
                self.passing = end;
                continue;
            }
            let Some(payload) = input.get(FRAME_HEAD_BYTES..end) else { break };
            self.add_frame(head, payload).ok_or(io::ErrorKind::InvalidData)?;
            input.advance(end);
        }
        Ok(())
    }

    /// Returns `None` if the frame violates the protocol or a limit.
    fn add_frame(&mut self, head: [u8; FRAME_HEAD_BYTES], mut payload: &[u8]) -> Option<()> {
        let [_, _, _, kind, flags, stream @ ..] = head;
        let mut block = match self.block.take() {
            Some(block) if kind == CONTINUATION && block.head.ends_with(&stream) => block,
            Some(_) => return None,
            None => Block { head, payload: Vec::new(), received: 0 },
        };
        block.received += FRAME_HEAD_BYTES + payload.len();
        if block.received > self.block_bytes_max {
            return None;
        }
        if kind == HEADERS && flags & PADDED != 0 {
            let padding = usize::from(*payload.split_off_first()?);
            payload = &payload[..payload.len().checked_sub(padding)?];
        }
        block.payload.extend_from_slice(payload);
        if flags & END_HEADERS == 0 {
            self.block = Some(block);
        } else {
            self.output = frames(block.head, &self.move_path(&block)?).into();
        }
        Some(())
    }

    fn move_path(&mut self, block: &Block) -> Option<Vec<u8>> {
        let mut rest = &block.payload[..];
        let mut rewritten = Vec::with_capacity(rest.len() + 2 * PATH_HEADER.len());
        if block.head[4] & PRIORITY != 0 {
            rewritten.extend_from_slice(rest.split_off(..PRIORITY_BYTES)?);
        }
        let mut path = Vec::new();
        while let Some(&first) = rest.first() {
            let field = rest;
            let value = self.take_field(&mut rest)?;
            let enters_table = matches!(first, 0x40..0x80);
            if value.is_empty() {
                rewritten.extend_from_slice(&field[..field.len() - rest.len()]);
            } else {
                rewritten.extend_from_slice(if enters_table { b"\x44\x01/" } else { b"\x84" });
                // h2 rejects a request with a second path.
                if path.is_empty() {
                    path = value.to_vec();
                }
            }
            if enters_table {
                let entry = value.into();
                self.add_entry(entry);
            }
        }
        if !path.is_empty() {
            rewritten.extend([0, PATH_HEADER.len() as u8]);
            rewritten.extend_from_slice(PATH_HEADER.as_bytes());
            rewritten.extend_from_slice(&path);
        }
        Some(rewritten)
    }

    /// Consumes one field or one table size update (RFC 7541, 6). Returns the encoded value if the field is the path,
    /// and an empty slice otherwise.
    fn take_field<'a, 'block: 'a>(&'a self, rest: &mut &'block [u8]) -> Option<&'a [u8]> {
        let name_index = match *rest.first()? {
            0x80.. => return self.path_at(take_integer(rest, 0x7f)?),
            0x40..0x80 => take_integer(rest, 0x3f)?,
            0x20..0x40 => {
                take_integer(rest, 0x1f)?;
                return Some(&[]);
            }
            _ => take_integer(rest, 0x0f)?,
        };
        let is_path = match name_index {
            0 => PATH_NAMES.contains(&take_string(rest)?),
            index => !self.path_at(index)?.is_empty(),
        };
        let value = take_string(rest)?;
        Some(if is_path { value } else { &[] })
    }

    fn path_at(&self, index: usize) -> Option<&[u8]> {
        match index {
            4 => Some(b"\x01/"),
            5 => Some(b"\x0b/index.html"),
            _ if index <= STATIC_ENTRIES => Some(&[]),
            _ => self.table.get(index - STATIC_ENTRIES - 1).map(|path| &**path),
        }
    }

    fn add_entry(&mut self, path: Box<[u8]>) {
        self.table_bytes += path.len();
        self.table.push_front(path);
        while self.table.len() > ENTRIES_MAX || self.table_bytes > TABLE_BYTES_MAX {
            self.table_bytes -= self.table.pop_back().map_or(0, |oldest| oldest.len());
        }
    }
}

/// Restores the path that was moved out of a request's `:path`.
pub(super) fn restore(head: &mut Parts) -> Result<(), InvalidTarget> {
    // A request without a path, such as CONNECT, is rejected later.
    if head.uri.path() != "/" {
        return Ok(());
    }
    let path_header = const { HeaderName::from_static(PATH_HEADER) };
    // Only the last value was added here. Any others came from the client.
    let written = head.headers.get_all(&path_header).iter().next_back().cloned().ok_or(InvalidTarget)?;
    head.headers.remove(path_header);
    if !matches!(written.as_bytes(), [b'/' | b'?', ..] | b"*") {
        return Err(InvalidTarget);
    }
    let mut parts = head.uri.clone().into_parts();
    if written.as_bytes().starts_with(b"?") {
        target::restore(head, &[b"/", written.as_bytes()].concat())?;
    } else {
        target::restore(head, written.as_bytes())?;
    }
    parts.path_and_query = head.uri.path_and_query().cloned();
    head.uri = Uri::from_parts(parts).map_err(|_| InvalidTarget)?;
    Ok(())
}

/// Encodes a header block as frames. `head` is the header of the original first frame.
fn frames(head: [u8; FRAME_HEAD_BYTES], mut payload: &[u8]) -> Vec<u8> {
    let [_, _, _, mut kind, mut flags, stream @ ..] = head;
    flags &= !(PADDED | END_HEADERS);
    let mut bytes = Vec::with_capacity(FRAME_HEAD_BYTES + payload.len());
    loop {
        let (part, rest) = payload.split_at(payload.len().min(FRAME_BYTES_MAX));
        bytes.extend_from_slice(&(part.len() as u32).to_be_bytes()[1..]);
        bytes.extend([kind, if rest.is_empty() { flags | END_HEADERS } else { flags }]);
        bytes.extend(stream);
        bytes.extend_from_slice(part);
        if rest.is_empty() {
            return bytes;
        }
        payload = rest;
        kind = CONTINUATION;
        flags = 0;
    }
}

/// Consumes an integer whose prefix is the `mask` bits of the first byte (RFC 7541, 5.1). The length limit is the same
/// as in h2.
fn take_integer(rest: &mut &[u8], mask: u8) -> Option<usize> {
    let mut value = usize::from(rest.split_off_first()? & mask);
    if value < usize::from(mask) {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *rest.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Consumes a string and returns it with its length prefix.
fn take_string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut content = *rest;
    let length = take_integer(&mut content, 0x7f)?;
    let end = rest.len() - content.len() + length;
    rest.split_off(..end)
}
