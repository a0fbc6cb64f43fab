//! A fake database node. It implements enough of the MySQL protocol for a probe. If a PROXY header identifies a client,
//! it instead runs a small application that returns the client's address and then follows the client's instructions.

use std::{
    io::{self, Read, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
        mpsc::Sender,
    },
    thread,
    time::Duration,
};

use postroad_cluster::balancer::proxy_header::{Header, Parser};

pub use crate::deprecated::in_mysql_node::*;

/// What the node reports about itself.
#[derive(Clone, Debug)]
pub struct NodeState {
    pub id: String,
    pub epoch: u64,
    pub role: String,
    /// The ids of the nodes that stream from it.
    pub replicas: String,
    /// The MySQL version that it imitates, or `None` for the custom engine.
    pub mysql: Option<&'static str>,
    /// If set, receives the client connections instead of the application.
    pub taker: Option<Sender<TcpStream>>,
}

/// A fake node. Its listener stops on drop.
pub struct MysqlNode {
    pub address: SocketAddr,
    pub says: Arc<Mutex<NodeState>>,
    ended: Arc<AtomicBool>,
}

/// Behind a proxy that sends text PROXY headers, connections from this address are treated as probes.
pub const PROBES_FROM: &str = "127.0.0.9";

/// The configuration of the custom probe that these nodes respond to.
pub const CUSTOM: &str = "[custom]\n\
    query = \"SELECT @@cluster_node_id AS id, @@cluster_epoch AS term, @@cluster_role AS part\"\n\
    identity = \"id\"\nepoch = \"term\"\nrole = \"part\"\nreplicas = \"replicas\"\nposition = \"position\"\n";

impl MysqlNode {
    /// Starts a node on a free port.
    pub fn start(id: &str, role: &str, replicas: &str) -> Self {
        Self::start_as(None, id, role, replicas)
    }

    /// Starts a node that responds like this MySQL version, and rejects statements that the version does not support.
    pub fn start_as(mysql: Option<&'static str>, id: &str, role: &str, replicas: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let state = NodeState {
            id: id.to_owned(),
            epoch: 1,
            role: role.to_owned(),
            replicas: replicas.to_owned(),
            mysql,
            taker: None,
        };
        let node = Self { address, says: Arc::new(Mutex::new(state)), ended: Arc::default() };
        let state = Arc::clone(&node.says);
        let ended = Arc::clone(&node.ended);
        thread::spawn(move || {
            for stream in listener.incoming() {
                if ended.load(Ordering::Relaxed) {
                    return;
                }
                let state = Arc::clone(&state);
                let stream = stream.unwrap();
                // An error means that the peer closed the connection, which the test observes on its own side.
                thread::spawn(move || serve(&stream, &state));
            }
        });
        node
    }

    /// The line of `[nodes]`.
    pub fn line(&self) -> String {
        format!("{} = \"{}\"\n", self.says.lock().unwrap().id, self.address)
    }

    /// Stops listening. Open connections, such as a probe's, stay open.
    pub fn stop_listening(&self) {
        self.ended.store(true, Ordering::Relaxed);
        // The listener checks the flag when it accepts the next connection.
        let _ = TcpStream::connect(self.address);
        while TcpStream::connect(self.address).is_ok() {
            thread::sleep(Duration::from_millis(1));
        }
    }
}

impl Drop for MysqlNode {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
        let _ = TcpStream::connect(self.address);
    }
}

fn serve(stream: &TcpStream, state: &Mutex<NodeState>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    match client(stream)? {
        None => probe(stream, state),
        Some(client) => application(stream, client, state),
    }
}

/// Reads the client's address from a PROXY header of either version. Returns `None` for a probe.
fn client(mut stream: &TcpStream) -> io::Result<Option<SocketAddr>> {
    let bad = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
    let mut first = [0; 1];
    stream.read_exact(&mut first)?;
    if first[0] == b'P' {
        return text_header(stream).map(|from| Some(from).filter(|from| from.ip() != probes_from()));
    }
    let mut parser = Parser::default();
    let mut taken = parser.take(&first).map_err(|refused| bad(refused.to_string()))?;
    while taken.is_none() {
        let mut bytes = vec![0; parser.wanted()];
        stream.read_exact(&mut bytes)?;
        taken = parser.take(&bytes).map_err(|refused| bad(refused.to_string()))?;
    }
    Ok(match taken {
        Some(Header::Proxied { source, .. }) => Some(source),
        _ => None,
    })
}

fn probes_from() -> IpAddr {
    PROBES_FROM.parse().unwrap()
}

/// Parses `PROXY TCP4 SOURCE DESTINATION SOURCE_PORT DESTINATION_PORT`, whose first byte has already been read.
fn text_header(mut stream: &TcpStream) -> io::Result<SocketAddr> {
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") {
        let mut byte = [0; 1];
        stream.read_exact(&mut byte)?;
        line.push(byte[0]);
    }
    let line = String::from_utf8(line).unwrap();
    let words: Vec<&str> = line.split_whitespace().collect();
    Ok(SocketAddr::new(words[2].parse().unwrap(), words[4].parse().unwrap()))
}

/// Sends `ID CLIENT`, and then acts on the client's first byte: `e` echoes everything, and `q` closes the connection.
fn application(mut stream: &TcpStream, client: SocketAddr, state: &Mutex<NodeState>) -> io::Result<()> {
    let NodeState { id, taker, .. } = state.lock().unwrap().clone();
    if let Some(taker) = taker {
        return taker.send(stream.try_clone()?).map_err(io::Error::other);
    }
    stream.write_all(format!("{id} {client}\n").as_bytes())?;
    let mut bytes = vec![0; 64 << 10];
    let count = stream.read(&mut bytes)?;
    if bytes[..count].first() != Some(&b'e') {
        return Ok(());
    }
    let mut rest = &bytes[1..count];
    stream.write_all(rest)?;
    let mut bytes = vec![0; 256 << 10];
    loop {
        let count = stream.read(&mut bytes)?;
        if count == 0 {
            return stream.shutdown(std::net::Shutdown::Write);
        }
        rest = &bytes[..count];
        stream.write_all(rest)?;
    }
}

/// The capability flags: long passwords, transactions, protocol 4.1, secure connections and authentication plugins.
const CAPABILITIES: u32 = 0x0008_a209;

fn probe(stream: &TcpStream, state: &Mutex<NodeState>) -> io::Result<()> {
    let mut greeting = b"\x0a8.0.0-test\0\x01\0\0\0abcdefgh\0".to_vec();
    greeting.extend(&CAPABILITIES.to_le_bytes()[..2]);
    greeting.extend([45, 2, 0]);
    greeting.extend(&CAPABILITIES.to_le_bytes()[2..]);
    greeting.push(21);
    greeting.extend([0; 10]);
    greeting.extend(b"ijklmnopqrst\0mysql_native_password\0");
    write_packet(stream, 0, &greeting)?;
    let (number, _) = read_packet(stream)?;
    write_packet(stream, number.wrapping_add(1), OK)?;
    loop {
        let (_, command) = read_packet(stream)?;
        let query = String::from_utf8_lossy(command.get(1..).unwrap_or_default()).into_owned();
        match command.first() {
            None | Some(1) => return Ok(()),
            Some(3) if query.contains("@@cluster_node_id") => {
                let state = state.lock().unwrap().clone();
                answer(stream, &state)?;
            }
            Some(3) if query.starts_with("SHOW ") || query.contains("@@global.server_id") => {
                let state = state.lock().unwrap().clone();
                match mysql_rows(&state, &query) {
                    Some(rows) => write_rows(stream, &rows)?,
                    None => write_packet(stream, 1, SYNTAX)?,
                }
            }
            Some(_) => write_packet(stream, 1, OK)?,
        }
    }
}

const OK: &[u8] = b"\0\0\0\x02\0\0\0";
const EOF: &[u8] = b"\xfe\0\0\x02\0";

/// The error that MySQL returns for an unknown statement.
const SYNTAX: &[u8] = b"\xff\x28\x04#42000You have an error in your SQL syntax";

/// One row: columns with their values.
type Row = Vec<(&'static str, String)>;

fn answer(stream: &TcpStream, state: &NodeState) -> io::Result<()> {
    let row = vec![
        ("id", state.id.clone()),
        ("term", state.epoch.to_string()),
        ("part", state.role.clone()),
        ("replicas", state.replicas.clone()),
        ("position", "4711".to_owned()),
    ];
    write_rows(stream, &[row])
}

/// The rows that this MySQL version returns, or `None` if it does not support the statement.
fn mysql_rows(state: &NodeState, query: &str) -> Option<Vec<Row>> {
    const SET: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-23";
    let version = state.mysql?;
    let new_log = version >= "8.2";
    let new_list = version >= "8.0.22";
    let replicas = state.replicas.split(',').filter(|id| !id.is_empty());
    match query {
        "SHOW MASTER STATUS" if version < "8.4" => {}
        "SHOW BINARY LOG STATUS" if new_log => {}
        "SHOW SLAVE HOSTS" if version < "8.4" => {
            return Some(replicas.map(|id| vec![("Server_id", id.to_owned())]).collect());
        }
        "SHOW REPLICAS" if new_list => return Some(replicas.map(|id| vec![("Server_Id", id.to_owned())]).collect()),
        "SHOW SLAVE STATUS" if version < "8.4" => {
            return Some(sources(state, ["Slave_IO_Running", "Slave_SQL_Running"]));
        }
        "SHOW REPLICA STATUS" if new_list => {
            return Some(sources(state, ["Replica_IO_Running", "Replica_SQL_Running"]));
        }
        query if query.contains("@@global.server_id") => {
            let read_only = if state.role == "SECONDARY" { "1" } else { "0" };
            let row = [
                ("identity", state.id.as_str()),
                ("read_only", read_only),
                ("followed", "1"),
                ("connections_max", "151"),
                ("version", version),
                ("active", "0"),
                ("written", SET),
                ("replayed", SET),
                ("counts", "ON"),
                ("connections", "3"),
            ];
            return Some(vec![row.map(|(column, value)| (column, value.to_owned())).to_vec()]);
        }
        _ => return None,
    }
    let row = [("File", "binlog.000012"), ("Position", "157"), ("Executed_Gtid_Set", SET)];
    Some(vec![row.map(|(column, value)| (column, value.to_owned())).to_vec()])
}

/// The replica status, with a column for each replication thread. Every role except the primary replicates.
fn sources(state: &NodeState, threads: [&'static str; 2]) -> Vec<Row> {
    if state.role == "PRIMARY" { Vec::new() } else { vec![threads.map(|column| (column, "Yes".to_owned())).to_vec()] }
}

fn write_rows(stream: &TcpStream, rows: &[Row]) -> io::Result<()> {
    let Some(first) = rows.first() else {
        // MySQL sends the column definitions even for an empty result.
        return write_rows_of(stream, &["Server_Id"], rows);
    };
    let columns: Vec<&str> = first.iter().map(|(column, _)| *column).collect();
    write_rows_of(stream, &columns, rows)
}

fn write_rows_of(stream: &TcpStream, columns: &[&str], rows: &[Row]) -> io::Result<()> {
    write_packet(stream, 1, &[columns.len() as u8])?;
    let mut number = 2;
    for column in columns {
        let mut packet = Vec::new();
        for part in ["def", "", "", "", column, ""] {
            text(&mut packet, part);
        }
        packet.extend([0x0c, 45, 0, 0, 1, 0, 0, 0xfd, 0, 0, 0, 0, 0]);
        write_packet(stream, number, &packet)?;
        number += 1;
    }
    write_packet(stream, number, EOF)?;
    for row in rows {
        let mut packet = Vec::new();
        for (_, value) in row {
            text(&mut packet, value);
        }
        number += 1;
        write_packet(stream, number, &packet)?;
    }
    write_packet(stream, number + 1, EOF)
}

fn text(packet: &mut Vec<u8>, value: &str) {
    assert!(value.len() < 251, "longer strings need a multi-byte length");
    packet.push(value.len() as u8);
    packet.extend(value.as_bytes());
}

fn write_packet(mut stream: &TcpStream, number: u8, packet: &[u8]) -> io::Result<()> {
    let mut bytes = (packet.len() as u32).to_le_bytes().to_vec();
    bytes[3] = number;
    bytes.extend(packet);
    stream.write_all(&bytes)
}

fn read_packet(mut stream: &TcpStream) -> io::Result<(u8, Vec<u8>)> {
    let mut head = [0; 4];
    stream.read_exact(&mut head)?;
    let mut packet = vec![0; u32::from_le_bytes([head[0], head[1], head[2], 0]) as usize];
    stream.read_exact(&mut packet)?;
    Ok((head[3], packet))
}
