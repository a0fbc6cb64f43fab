//! Simple clients and servers for testing links, workloads and balancers.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

use super::{echo, hosts::WAIT_TIMEOUT};

/// The timeout for a single attempt in a retry loop.
const ATTEMPT: Duration = Duration::from_secs(5);

#[track_caller]
pub fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(found) = attempt() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out after {WAIT_TIMEOUT:?} waiting until {what}");
        thread::sleep(Duration::from_millis(100));
    }
}

/// Starts an echo server that runs until the test process exits.
pub fn echo_server() -> SocketAddr {
    echo::serve(TcpListener::bind("127.0.0.1:0").unwrap())
}

fn send(address: SocketAddr, bytes: &[u8]) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(ATTEMPT)).unwrap();
    stream.write_all(bytes).ok()?;
    Some(stream)
}

/// A connection through a link to an [`echo_server`].
pub struct Flow(TcpStream);

impl Flow {
    #[track_caller]
    pub fn open(link: SocketAddr) -> Self {
        let flow = eventually(&format!("the link at {link} carries a flow"), || {
            let mut flow = Self(send(link, b"")?);
            flow.echoes().then_some(flow)
        });
        flow.0.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        flow
    }

    pub fn echoes(&mut self) -> bool {
        let mut back = [0; 5];
        self.0.write_all(b"hello").is_ok() && self.0.read_exact(&mut back).is_ok() && back == *b"hello"
    }
}

#[track_caller]
pub fn until_closed(link: SocketAddr) {
    eventually(&format!("nothing listens at {link}"), || TcpStream::connect(link).err());
}

/// Requests `/` from a web server and parses the response body as a number.
pub fn number_at(address: SocketAddr) -> Option<u64> {
    let mut response = String::new();
    let request = b"GET / HTTP/1.1\r\nHost: example.org\r\nConnection: close\r\n\r\n";
    send(address, request)?.read_to_string(&mut response).ok()?;
    response.split_once("\r\n\r\n").filter(|(head, _)| head.contains(" 200 "))?.1.parse().ok()
}

/// The id of the database node to which a balancer routes a new connection.
pub fn database_at(address: SocketAddr) -> Option<String> {
    let mut line = String::new();
    BufReader::new(send(address, b"e")?).read_line(&mut line).ok()?;
    line.split_once(' ').map(|(id, _)| id.to_owned())
}
