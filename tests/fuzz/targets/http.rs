//! Fuzzes our own HTTP/1.1 parsers, which read a replica's responses at the ingress and an ingress's requests at the
//! replica's node.

use bytes::Bytes;
use hyper::Method;
use postroad_cluster::workload::request_starts::RequestStarts;

use super::decode::{self, ENDED, Head};

/// The status, the body, and the number of bytes after the response if its connection is reused.
type Read = (Option<u16>, Vec<u8>, Option<usize>);

fn read_answer(bytes: &[u8], size: usize, method: &Method) -> Result<Read, decode::Invalid> {
    let mut unread = Bytes::new();
    let mut known = None;
    let mut body = Vec::new();
    for piece in bytes.chunks(size) {
        unread = [&unread[..], piece].concat().into();
        if known.is_none() {
            known = decode::head(&mut unread, method)?;
        }
        let Some(Head { framing, written, .. }) = &mut known else { continue };
        assert!(bytes.starts_with(written));
        while let Some(frame) = framing.next(&mut unread)? {
            body.extend_from_slice(frame.data_ref().map_or(&[][..], |data| &data[..]));
        }
    }
    assert!(body.len() + unread.len() <= bytes.len());
    let left = known.as_ref().filter(|head| head.keeps_open && head.framing == ENDED).map(|_| unread.len());
    Ok((known.map(|head| head.response.status().as_u16()), body, left))
}

/// The chunks in which a request starts, and whether the last request is complete.
fn find_starts(bytes: &[u8], size: usize) -> (Vec<usize>, bool) {
    let mut starts = RequestStarts::default();
    let found =
        bytes.chunks(size).enumerate().filter(|(_, piece)| starts.advance(piece)).map(|(index, _)| index).collect();
    (found, starts.is_between())
}

pub fn seeds() -> Vec<Vec<u8>> {
    let seeds: [&[u8]; 6] = [
        b"HTTP/1.1 200 OK\r\nContent-Length: 2, 2\r\nSet-Cookie: a\r\n\r\nab",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2;x=y\r\nab\r\nA\r\n0123456789\r\n0\r\nSum: 7\r\n\r\n",
        b"HTTP/1.0 304 Same\r\nConnection: close\r\nContent-Length: 18446744073709551615\r\n\r\n",
        b"POST / HTTP/1.1\r\nContent-Length: 3\r\n\r\nabcGET / HTTP/1.1\r\nhost: a\r\n\r\nGET",
        b"GET / HTTP/1.1\r\n\r\nGET / HTTP/1.1\r\nupgrade: tcp\r\n\r\nGET / HTTP/1.1\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x01\x01\x04\0\0\0\x01a\0\0\0\x01\x05\0\0\0\x03",
    ];
    seeds.map(<[u8]>::to_vec).into()
}

/// Checks that the result does not depend on how the bytes are split into chunks.
pub fn run(data: &[u8]) {
    let size = 1 + data.len() % 23;
    for method in [Method::GET, Method::HEAD] {
        assert_eq!(read_answer(data, size, &method).ok(), read_answer(data, usize::MAX, &method).ok());
    }
    let (bytes, is_between) = find_starts(data, 1);
    let mut expected: Vec<_> = bytes.iter().map(|at| at / size).collect();
    expected.dedup();
    assert_eq!(find_starts(data, size), (expected, is_between));
}
