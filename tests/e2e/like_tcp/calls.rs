//! Tests the less common calls of tcp(7) and socket(7). The plain connection is one of the tested paths, which confirms
//! that the expected results are correct.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{Shutdown, TcpStream},
    thread,
    time::Duration,
};

use postroad_test_support::hosts::WAIT_TIMEOUT;
use socket2::SockRef;

use super::{NamedPath, ReadResult, compare_paths, connect, content, read};

const MESSAGE_BYTES: usize = 1_000;

/// Enough data for a splice to use its pipe.
const BULK_BYTES: usize = 2 << 20;

/// More connections than a node has advance admissions for.
const BURST: usize = 20;

/// A case's name, the sender's action, and what the reader sees. The sender returns its socket if it stays open.
type Case = (&'static str, fn(TcpStream) -> Option<TcpStream>, ReadResult);

const CASES: [Case; 8] = [
    ("an urgent byte", |tcp| Some(send_urgently(tcp, MESSAGE_BYTES)), (MESSAGE_BYTES, Ok(()))),
    ("an urgent byte in bulk", |tcp| Some(send_urgently(tcp, BULK_BYTES)), (BULK_BYTES, Ok(()))),
    ("an urgent byte in bulk, and a close", |tcp| linger(send_urgently(tcp, BULK_BYTES), 60), (BULK_BYTES, Ok(()))),
    ("an urgent byte, and a reset", |tcp| linger(send_urgently(tcp, MESSAGE_BYTES), 0), RESET),
    ("a half-close, and a reset", |tcp| linger(shut(send(tcp), Shutdown::Write), 0), (MESSAGE_BYTES, Ok(()))),
    ("a shutdown of reading", |tcp| Some(send(shut(tcp, Shutdown::Read))), (MESSAGE_BYTES, Ok(()))),
    ("a shutdown of both halves", |tcp| linger(shut(send(tcp), Shutdown::Both), 60), (MESSAGE_BYTES, Ok(()))),
    ("a disconnect", |tcp| linger(disconnect(send(tcp)), 60), RESET),
];

const RESET: ReadResult = (MESSAGE_BYTES, Err(ErrorKind::ConnectionReset));

fn send(mut tcp: TcpStream) -> TcpStream {
    tcp.write_all(&content(MESSAGE_BYTES)).unwrap();
    tcp
}

/// The last bytes usually arrive before the first ones are read, in which case no later event signals them.
fn send_urgently(mut tcp: TcpStream, length: usize) -> TcpStream {
    let bytes = content(length);
    let (before, after) = bytes.split_at(length - 100);
    tcp.write_all(before).unwrap();
    SockRef::from(&tcp).send_out_of_band(b"!").unwrap();
    tcp.write_all(after).unwrap();
    tcp
}

fn shut(tcp: TcpStream, how: Shutdown) -> TcpStream {
    tcp.shutdown(how).unwrap();
    tcp
}

fn disconnect(tcp: TcpStream) -> TcpStream {
    rustix::net::connect_unspec(&tcp).unwrap();
    tcp
}

/// Closes the socket with this `SO_LINGER` timeout.
fn linger(tcp: TcpStream, seconds: u64) -> Option<TcpStream> {
    SockRef::from(&tcp).set_linger(Some(Duration::from_secs(seconds))).unwrap();
    drop(tcp);
    None
}

fn play((_, act, (length, _)): Case, [sender, mut reader]: [TcpStream; 2]) -> ReadResult {
    thread::scope(|scope| {
        let sending = scope.spawn(move || act(sender));
        let (count, end) = read(&reader, length, || ());
        drop(sending.join().unwrap());
        match end.and_then(|()| reader.read(&mut [0]).map_err(|error| error.kind())) {
            Ok(more) => (count + more, Ok(())),
            Err(kind) => (count, Err(kind)),
        }
    })
}

#[test]
fn in_band_data_arrives_regardless_of_sender_socket_calls() {
    compare_paths(|ways, _| {
        thread::scope(|scope| {
            let mut playing = Vec::new();
            for (way, address, accept) in ways {
                for case @ (name, _, expected) in CASES {
                    for (index, sender) in ["client", "server"].into_iter().enumerate() {
                        let mut sockets = connect(address, accept);
                        sockets.swap(0, index);
                        playing.push(scope.spawn(move || {
                            let seen = play(case, sockets);
                            (seen != expected).then(|| format!("{name}, from the {sender} over {way}: {seen:?}"))
                        }));
                    }
                }
            }
            playing.into_iter().filter_map(|thread| thread.join().unwrap()).collect()
        })
    });
}

/// Returns how many messages of a burst arrive, each followed by its reset.
fn count_arrivals((_, address, accept): NamedPath<'_>) -> usize {
    for _ in 0..BURST {
        linger(send(TcpStream::connect(address).unwrap()), 0);
    }
    let mut count = 0;
    for tcp in std::iter::from_fn(accept).take(BURST) {
        tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        count += usize::from(read(&tcp, usize::MAX, || ()) == RESET);
    }
    count
}

#[test]
fn delivers_data_from_client_that_resets_immediately() {
    compare_paths(|ways, _| {
        let mut wrong = Vec::new();
        for way in ways {
            let count = count_arrivals(way);
            if count != BURST {
                wrong.push(format!("{count} of {BURST} over {}", way.0));
            }
        }
        wrong
    });
}
