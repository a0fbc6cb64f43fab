//! Client loads: sequential connections, a bulk transfer, pgbench transactions, and idle connections.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpStream},
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use postroad_test_support::servers::APPLICATION_PASSWORD;

fn connect(to: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(to)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    Ok(stream)
}

/// Runs `clients` clients in parallel, each of which opens `count` connections. A connection carries one byte in each
/// direction and is closed cleanly on both sides.
pub(crate) fn connections(to: SocketAddr, clients: u32, count: u32) -> io::Result<()> {
    thread::scope(|scope| {
        let clients: Vec<_> = (0..clients).map(|_| scope.spawn(move || client(to, count))).collect();
        clients
            .into_iter()
            .try_for_each(|client| client.join().unwrap_or_else(|_| Err(io::Error::other("a client thread panicked"))))
    })
}

fn client(to: SocketAddr, count: u32) -> io::Result<()> {
    for _ in 0..count {
        let mut stream = connect(to)?;
        stream.write_all(b"e")?;
        let mut byte = [0; 1];
        stream.read_exact(&mut byte)?;
        stream.shutdown(Shutdown::Write)?;
        if stream.read(&mut byte)? != 0 {
            return Err(io::Error::other("received an unexpected byte"));
        }
    }
    Ok(())
}

/// Receives this many bytes.
pub(crate) fn bulk(to: SocketAddr, bytes: u64) -> io::Result<Duration> {
    let mut stream = connect(to)?;
    let began = Instant::now();
    stream.write_all(&[&b"b"[..], &bytes.to_le_bytes()].concat())?;
    let mut buffer = vec![0; 256 << 10];
    let mut left = bytes;
    while left > 0 {
        match stream.read(&mut buffer)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => left -= count as u64,
        }
    }
    Ok(began.elapsed())
}

/// Opens idle connections. Each counts as open once it has echoed a byte.
pub(crate) fn idle(to: SocketAddr, count: usize) -> io::Result<Vec<TcpStream>> {
    let mut open = Vec::with_capacity(count);
    for _ in 0..count {
        let mut stream = connect(to)?;
        stream.write_all(b"e")?;
        stream.read_exact(&mut [0])?;
        open.push(stream);
    }
    Ok(open)
}

/// Returns the node that serves a new connection, if it responds within `wait`. While writes are rejected, the balancer
/// waits for a complete PostgreSQL startup message, which this client never sends.
pub(crate) fn serving_node(to: SocketAddr, wait: Duration) -> io::Result<String> {
    let mut stream = connect(to)?;
    stream.set_read_timeout(Some(wait))?;
    stream.write_all(b"w")?;
    let mut output = String::new();
    stream.read_to_string(&mut output)?;
    Ok(output.trim().to_owned())
}

/// The account and database that pgbench uses.
const DATABASE: [&str; 3] = ["--host=127.0.0.1", "--username=application", "shop"];

fn pgbench(program: &Path, port: u16, arguments: &[String]) -> Result<String, String> {
    let mut command = Command::new(program);
    command.env("PGPASSWORD", APPLICATION_PASSWORD).arg(format!("--port={port}"));
    let output = command.args(arguments).args(DATABASE).output().map_err(|error| error.to_string())?;
    if !output.status.success() {
        return Err(format!("pgbench: {}", String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Fills the database that the transactions read.
pub(crate) fn fill(program: &Path, port: u16) -> Result<(), String> {
    pgbench(program, port, &["--initialize".to_owned(), "--quiet".to_owned()]).map(drop)
}

/// Runs prepared single-row selects with 16 clients, and returns the number of transactions.
pub(crate) fn transactions(program: &Path, port: u16, duration: Duration) -> Result<f64, String> {
    let words = ["--select-only", "--protocol=prepared", "--client=16", "--jobs=2", "--no-vacuum"];
    let mut arguments = words.map(str::to_owned).to_vec();
    arguments.push(format!("--time={}", duration.as_secs()));
    let output = pgbench(program, port, &arguments)?;
    let line = output.lines().find_map(|line| line.strip_prefix("number of transactions actually processed: "));
    line.and_then(|count| count.trim().parse().ok())
        .ok_or_else(|| format!("pgbench did not print a transaction count: {output}"))
}
