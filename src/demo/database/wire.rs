//! The subset of the PostgreSQL protocol that a probe and a write need: passwordless login and simple queries.

use std::io;

use tokio::{io::AsyncReadExt as _, net::TcpStream};

pub(super) const QUERY: u8 = b'Q';
pub(super) const COMMAND_COMPLETE: u8 = b'C';
pub(super) const ERROR_RESPONSE: u8 = b'E';
pub(super) const READY_FOR_QUERY: u8 = b'Z';
const AUTHENTICATION: u8 = b'R';
const ROW_DESCRIPTION: u8 = b'T';
const DATA_ROW: u8 = b'D';

/// Version 3.0 of the protocol.
const PROTOCOL_VERSION: u32 = 3 << 16;
/// The OID of the type `text`.
const TEXT_TYPE: u32 = 25;
/// A message's length counts its own four bytes.
const LENGTH_BYTES: usize = 4;
/// The maximum size of a message. The demo's messages are about 100 bytes long.
const BODY_BYTES_MAX: usize = 4_096;

/// Reads a message: its kind and its body.
pub(super) async fn read_message(stream: &mut TcpStream) -> io::Result<(u8, Vec<u8>)> {
    let kind = stream.read_u8().await?;
    let body = read_body(stream).await?;
    Ok((kind, body))
}

/// Reads a length-prefixed body. The startup message has no type byte, so it is read with this function alone.
pub(super) async fn read_body(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await? as usize;
    if !(LENGTH_BYTES..=BODY_BYTES_MAX).contains(&length) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("invalid message length {length}")));
    }
    let mut body = vec![0; length - LENGTH_BYTES];
    stream.read_exact(&mut body).await?;
    Ok(body)
}

/// A client's first message.
pub(super) fn startup(user: &str) -> Vec<u8> {
    let mut body = PROTOCOL_VERSION.to_be_bytes().to_vec();
    body.extend(terminated("user"));
    body.extend(terminated(user));
    body.push(0);
    with_length(&body)
}

pub(super) fn query(text: &str) -> Vec<u8> {
    message(QUERY, &terminated(text))
}

pub(super) fn authentication_ok() -> Vec<u8> {
    message(AUTHENTICATION, &[0; 4])
}

/// The server is idle, outside of a transaction.
pub(super) fn ready_for_query() -> Vec<u8> {
    message(READY_FOR_QUERY, b"I")
}

pub(super) fn command_complete(tag: &str) -> Vec<u8> {
    message(COMMAND_COMPLETE, &terminated(tag))
}

/// An error with its SQLSTATE.
pub(super) fn error_response(code: &str, text: &str) -> Vec<u8> {
    message(ERROR_RESPONSE, format!("SERROR\0C{code}\0M{text}\0\0").as_bytes())
}

/// Builds the complete response to a query that returns one row of text, from pairs of column name and value.
pub(super) fn one_row(columns: &[(&str, &str)]) -> Vec<u8> {
    let count = (columns.len() as u16).to_be_bytes();
    let mut description = count.to_vec();
    let mut row = count.to_vec();
    for (name, value) in columns {
        description.extend(terminated(name));
        // The column belongs to no table.
        description.extend([0; 6]);
        description.extend(TEXT_TYPE.to_be_bytes());
        // Its size varies, and it has no modifier: both are -1.
        description.extend([0xff; 6]);
        // It is sent as text.
        description.extend([0; 2]);
        row.extend((value.len() as u32).to_be_bytes());
        row.extend(value.as_bytes());
    }
    [message(ROW_DESCRIPTION, &description), message(DATA_ROW, &row), command_complete("SELECT 1")].concat()
}

pub(super) fn terminated(text: &str) -> Vec<u8> {
    [text.as_bytes(), &[0]].concat()
}

fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    [vec![kind], with_length(body)].concat()
}

fn with_length(body: &[u8]) -> Vec<u8> {
    let length = (LENGTH_BYTES + body.len()) as u32;
    [&length.to_be_bytes(), body].concat()
}
