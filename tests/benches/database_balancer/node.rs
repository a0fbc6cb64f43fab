//! A fake database node for the benchmark. It implements enough of the PostgreSQL protocol for a probe. For all other
//! clients it echoes, sends bulk data or returns the node's id.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

/// What the node reports about itself.
#[derive(Clone, Debug)]
pub(crate) struct NodeState {
    pub(crate) id: String,
    pub(crate) epoch: u64,
    pub(crate) primary: bool,
    /// The ids of the nodes that stream from it.
    pub(crate) replicas: String,
    /// If set, the node accepts connections but never responds.
    pub(crate) silent: bool,
}

/// A fake node, which runs until the benchmark exits.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) address: SocketAddr,
    pub(crate) state: Arc<Mutex<NodeState>>,
    closed: Arc<AtomicBool>,
}

/// The configuration of the custom probe that these nodes respond to.
pub(crate) const CUSTOM: &str = "[custom]\nprotocol = \"postgres\"\nquery = \"SELECT who\"\nreplicas = \"replicas\"\n";

/// The stack size of a connection's thread. It can be small because the buffer is on the heap.
const STACK_BYTES: usize = 64 << 10;

impl Node {
    /// Starts a node on a free port.
    pub(crate) fn start(id: &str, primary: bool) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let state = NodeState { id: id.to_owned(), epoch: 1, primary, replicas: String::new(), silent: false };
        let node = Self { address, state: Arc::new(Mutex::new(state)), closed: Arc::default() };
        let state = Arc::clone(&node.state);
        let closed = Arc::clone(&node.closed);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if closed.load(Ordering::Relaxed) {
                    return;
                }
                let state = Arc::clone(&state);
                // An error means that the peer closed the connection.
                let serve = move || drop(serve(&stream, &state));
                thread::Builder::new().stack_size(STACK_BYTES).spawn(serve).expect("failed to spawn a thread");
            }
        });
        Ok(node)
    }

    /// Stops listening. Open connections, such as a probe's, stay open.
    pub(crate) fn stop_listening(&self) {
        self.closed.store(true, Ordering::Relaxed);
        while TcpStream::connect(self.address).is_ok() {
            thread::sleep(Duration::from_millis(1));
        }
    }

    pub(crate) fn set(&self, change: impl FnOnce(&mut NodeState)) {
        change(&mut self.state.lock().expect("the mutex is poisoned"));
    }

    /// The line of `[nodes]`.
    pub(crate) fn line(&self) -> String {
        format!("{} = \"{}\"\n", self.state.lock().expect("the mutex is poisoned").id, self.address)
    }
}

fn serve(mut stream: &TcpStream, state: &Mutex<NodeState>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut first = [0; 1];
    stream.read_exact(&mut first)?;
    let now = || state.lock().expect("the mutex is poisoned").clone();
    while now().silent {
        thread::sleep(Duration::from_millis(5));
    }
    match first[0] {
        // The first byte of a startup message's length is zero.
        0 => probe(stream, state),
        b'b' => bulk(stream),
        b'w' => stream.write_all(format!("{}\n", now().id).as_bytes()),
        _ => echo(stream, first[0]),
    }
}

fn echo(mut stream: &TcpStream, first: u8) -> io::Result<()> {
    stream.write_all(&[first])?;
    let mut bytes = vec![0; 4 << 10];
    loop {
        match stream.read(&mut bytes)? {
            0 => return Ok(()),
            count => stream.write_all(&bytes[..count])?,
        }
    }
}

/// Sends the requested number of bytes.
fn bulk(mut stream: &TcpStream) -> io::Result<()> {
    let mut wanted = [0; 8];
    stream.read_exact(&mut wanted)?;
    let mut left = u64::from_le_bytes(wanted);
    let bytes = vec![7; 256 << 10];
    while left > 0 {
        let count = left.min(bytes.len() as u64) as usize;
        stream.write_all(&bytes[..count])?;
        left -= count as u64;
    }
    Ok(())
}

fn probe(mut stream: &TcpStream, state: &Mutex<NodeState>) -> io::Result<()> {
    let mut rest = [0; 3];
    stream.read_exact(&mut rest)?;
    let length = u32::from_be_bytes([0, rest[0], rest[1], rest[2]]) as usize;
    let mut startup = vec![0; length.saturating_sub(4)];
    stream.read_exact(&mut startup)?;
    stream.write_all(b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I")?;
    loop {
        let mut head = [0; 5];
        stream.read_exact(&mut head)?;
        let mut body = vec![0; u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize - 4];
        stream.read_exact(&mut body)?;
        let state = || state.lock().expect("the mutex is poisoned").clone();
        while state().silent {
            thread::sleep(Duration::from_millis(5));
        }
        match head[0] {
            b'Q' => stream.write_all(&answer(&state()))?,
            b'X' => return Ok(()),
            _ => stream.write_all(b"Z\0\0\0\x05I")?,
        }
    }
}

/// One row with the identity, epoch and role, followed by the messages that complete a response.
fn answer(state: &NodeState) -> Vec<u8> {
    let epoch = state.epoch.to_string();
    let role = if state.primary { "PRIMARY" } else { "SECONDARY" };
    let row = [("identity", state.id.as_str()), ("epoch", &epoch), ("role", role), ("replicas", &state.replicas)];
    let mut names = (row.len() as u16).to_be_bytes().to_vec();
    let mut values = names.clone();
    for (name, value) in row {
        names.extend(name.as_bytes());
        // The column description: no table, no column number, type `text`, variable length, no modifier, text format.
        names.extend(b"\0\0\0\0\0\0\0\0\0\0\x19\xff\xff\xff\xff\xff\xff\0\0");
        values.extend((value.len() as u32).to_be_bytes());
        values.extend(value.as_bytes());
    }
    let mut bytes = Vec::new();
    for (kind, body) in [(b'T', names.as_slice()), (b'D', &values), (b'C', b"SELECT 1\0"), (b'Z', b"I")] {
        bytes.push(kind);
        bytes.extend((body.len() as u32 + 4).to_be_bytes());
        bytes.extend(body);
    }
    bytes
}
