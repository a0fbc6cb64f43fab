//! An echo server to use as a link target, and helpers to connect to it.

use std::{
    io::{self, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
};

use super::{hosts::WAIT_TIMEOUT, wait::eventually};

/// Serves until the process exits, and returns the listening address.
pub fn serve(listener: TcpListener) -> SocketAddr {
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for tcp in listener.incoming().flatten() {
            thread::spawn(move || io::copy(&mut &tcp, &mut &tcp));
        }
    });
    address
}

/// Opens a connection through a link, retrying until it reaches the target.
#[track_caller]
pub fn open(address: SocketAddr) -> TcpStream {
    let mut opened = None;
    eventually("the link works", || {
        opened = TcpStream::connect(address).ok().filter(works);
        opened.is_some()
    });
    opened.unwrap()
}

/// Whether a short message is echoed. The test fails if the connection neither responds nor closes.
#[track_caller]
pub fn works(mut tcp: &TcpStream) -> bool {
    let mut word = [0; 4];
    tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let response = tcp.write_all(b"ping").and_then(|()| tcp.read_exact(&mut word));
    assert!(!response.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock), "the connection hangs");
    response.is_ok() && word == *b"ping"
}
