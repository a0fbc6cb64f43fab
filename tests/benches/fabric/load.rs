//! The applications at both ends of each tool: a bulk transfer, message exchanges, short connections, and idle
//! connections. A connection starts with a hello of 16 bytes, whose first byte selects its kind.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

/// The length of a connection's hello.
const HELLO_BYTES: usize = 16;
/// The size of one write of a transfer.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;
/// The length of one message of an exchange.
pub(crate) const MESSAGE_BYTES: usize = 100;

/// The server echoes the hello and closes, like the demo's own probe.
const PROBE: u8 = b'P';
/// The client sends until its end of file, and the server replies with the number of bytes received.
const BULK: u8 = b'B';
/// The client receives blocks indefinitely. Each block starts with its number.
pub(crate) const ENDLESS: u8 = b'D';
/// The client receives the number of bytes given in the second half of its hello.
const DOWNLOAD: u8 = b'G';
/// The server echoes every message.
const ECHO: u8 = b'E';

/// Accepts connections until it is dropped.
pub(crate) async fn serve(listener: Arc<TcpListener>) {
    let mut open = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = open.join_next() => {}
            accepted = listener.accept() => match accepted {
                // If a connection closes early, its client reports that.
                Ok((stream, _)) => _ = open.spawn(async move { answer(stream).await.unwrap_or(()) }),
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            },
        }
    }
}

async fn answer(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut hello = [0; HELLO_BYTES];
    stream.read_exact(&mut hello).await?;
    match hello[0] {
        BULK => {
            let mut buffer = vec![0; 256 << 10];
            let mut count = 0_u64;
            loop {
                match stream.read(&mut buffer).await? {
                    0 => return stream.write_all(&count.to_be_bytes()).await,
                    more => count += more as u64,
                }
            }
        }
        ENDLESS => {
            let mut block = vec![0; BLOCK_BYTES];
            for number in 0..u64::MAX {
                block[..8].copy_from_slice(&number.to_be_bytes());
                stream.write_all(&block).await?;
            }
            Ok(())
        }
        DOWNLOAD => {
            let bytes = hello.last_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
            send(&mut stream, bytes).await
        }
        ECHO => {
            let mut message = [0; MESSAGE_BYTES];
            loop {
                stream.read_exact(&mut message).await?;
                stream.write_all(&message).await?;
            }
        }
        _ => stream.write_all(&hello).await,
    }
}

pub(crate) async fn connect(to: SocketAddr, kind: u8) -> io::Result<TcpStream> {
    connect_with(to, kind, 0).await
}

async fn connect_with(to: SocketAddr, kind: u8, number: u64) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(to).await?;
    stream.set_nodelay(true)?;
    let mut hello = [0; HELLO_BYTES];
    hello[0] = kind;
    hello[HELLO_BYTES / 2..].copy_from_slice(&number.to_be_bytes());
    stream.write_all(&hello).await?;
    Ok(stream)
}

async fn send(stream: &mut TcpStream, bytes: u64) -> io::Result<()> {
    let block: Vec<u8> = (0..BLOCK_BYTES).map(|index| (index * 31) as u8).collect();
    let mut left = bytes;
    while left > 0 {
        let piece = left.min(BLOCK_BYTES as u64) as usize;
        stream.write_all(&block[..piece]).await?;
        left -= piece as u64;
    }
    Ok(())
}

/// Reads and discards exactly `bytes` bytes.
pub(crate) async fn receive(stream: &mut TcpStream, bytes: u64, buffer: &mut [u8]) -> io::Result<()> {
    let mut left = bytes;
    while left > 0 {
        let chunk_length = left.min(buffer.len() as u64) as usize;
        match stream.read(&mut buffer[..chunk_length]).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => left -= count as u64,
        }
    }
    Ok(())
}

/// Downloads `bytes` bytes over a new connection, and returns the time until the last byte.
pub(crate) async fn download(to: SocketAddr, bytes: u64) -> io::Result<Duration> {
    let mut buffer = vec![0; 4 * BLOCK_BYTES];
    let began = Instant::now();
    receive(&mut connect_with(to, DOWNLOAD, bytes).await?, bytes, &mut buffer).await?;
    Ok(began.elapsed())
}

/// Opens one connection and checks that its hello is echoed.
pub(crate) async fn probe(to: SocketAddr) -> io::Result<()> {
    let mut stream = connect(to, PROBE).await?;
    let mut hello = [0; HELLO_BYTES];
    stream.read_exact(&mut hello).await?;
    if hello[0] == PROBE { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// Sends this many bytes over one connection, and waits until the other end has all of them.
pub(crate) async fn bulk(to: SocketAddr, bytes: u64) -> io::Result<()> {
    let mut stream = connect(to, BULK).await?;
    send(&mut stream, bytes).await?;
    stream.shutdown().await?;
    let mut count = [0; 8];
    stream.read_exact(&mut count).await?;
    let arrived = u64::from_be_bytes(count);
    if arrived == bytes {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("{arrived} of {bytes} bytes arrived")))
}

/// Runs `at_a_time` concurrent transfers of `bytes`, each split into `count` sequential flows. Returns the total time.
pub(crate) async fn transfers(to: SocketAddr, bytes: u64, (count, at_a_time): (u64, u64)) -> io::Result<Duration> {
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for _ in 0..at_a_time {
        tasks.spawn(async move {
            for _ in 0..count {
                bulk(to, bytes / count).await?;
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect::<io::Result<()>>().map(|()| began.elapsed())
}

/// Exchanges messages over `flows` connections, as fast as responses arrive. Returns the round-trip times in µs.
pub(crate) async fn exchange(to: SocketAddr, flows: usize, duration: Duration) -> io::Result<Vec<f64>> {
    let mut tasks = JoinSet::new();
    for _ in 0..flows {
        tasks.spawn(async move {
            let mut stream = connect(to, ECHO).await?;
            let mut round_trips = Vec::new();
            turn(&mut stream).await?;
            let began = Instant::now();
            while began.elapsed() < duration {
                let sent = Instant::now();
                turn(&mut stream).await?;
                round_trips.push(sent.elapsed().as_secs_f64() * 1e6);
            }
            io::Result::Ok(round_trips)
        });
    }
    let mut all = Vec::new();
    while let Some(done) = tasks.join_next().await {
        all.extend(done.map_err(io::Error::other)??);
    }
    Ok(all)
}

/// Exchanges messages over this many connections until it is dropped, and records the longest round trip in
/// microseconds since the value was last reset to 0.
pub(crate) fn busy_flows(to: SocketAddr, flows: usize) -> (JoinSet<io::Result<()>>, Arc<AtomicU64>) {
    let longest_us = Arc::new(AtomicU64::new(0));
    let mut tasks = JoinSet::new();
    for _ in 0..flows {
        let longest_us = Arc::clone(&longest_us);
        tasks.spawn(async move {
            let mut stream = connect(to, ECHO).await?;
            loop {
                let sent = Instant::now();
                turn(&mut stream).await?;
                longest_us.fetch_max(sent.elapsed().as_micros() as u64, Ordering::Relaxed);
            }
        });
    }
    (tasks, longest_us)
}

/// Downloads until it is dropped, and records the longest wait for a block as [`busy_flows`] does for a message.
pub(crate) fn endless(to: SocketAddr) -> (JoinSet<io::Result<()>>, Arc<AtomicU64>) {
    let mut tasks = JoinSet::new();
    let longest_us = Arc::new(AtomicU64::new(0));
    let longest = Arc::clone(&longest_us);
    tasks.spawn(async move {
        let mut stream = connect(to, ENDLESS).await?;
        let mut block = vec![0; BLOCK_BYTES];
        for number in 0..u64::MAX {
            let began = Instant::now();
            stream.read_exact(&mut block).await?;
            longest.fetch_max(began.elapsed().as_micros() as u64, Ordering::Relaxed);
            if block[..8] != number.to_be_bytes() {
                return Err(io::Error::other(format!("block {number} is out of order")));
            }
        }
        Ok(())
    });
    (tasks, longest_us)
}

async fn turn(stream: &mut TcpStream) -> io::Result<()> {
    let mut message = [7; MESSAGE_BYTES];
    stream.write_all(&message).await?;
    stream.read_exact(&mut message).await?;
    Ok(())
}

/// Repeatedly opens, uses and closes connections, `at_a_time` in parallel. Returns their total number.
pub(crate) async fn connections(to: SocketAddr, at_a_time: usize, duration: Duration) -> io::Result<u64> {
    let mut tasks = JoinSet::new();
    for _ in 0..at_a_time {
        tasks.spawn(async move {
            let began = Instant::now();
            let mut count = 0;
            while began.elapsed() < duration {
                probe(to).await?;
                count += 1;
            }
            io::Result::Ok(count)
        });
    }
    let mut all = 0;
    while let Some(done) = tasks.join_next().await {
        all += done.map_err(io::Error::other)??;
    }
    Ok(all)
}

/// Opens this many connections, each used once, and leaves them open.
pub(crate) async fn idle(to: SocketAddr, count: usize) -> io::Result<Vec<TcpStream>> {
    let mut open = Vec::with_capacity(count);
    for _ in 0..count {
        let mut stream = connect(to, ECHO).await?;
        turn(&mut stream).await?;
        open.push(stream);
    }
    Ok(open)
}

/// Exchanges one message over all these connections concurrently, and returns how long the slowest took.
pub(crate) async fn use_each(open: &mut [TcpStream]) -> io::Result<Duration> {
    let began = Instant::now();
    futures_util::future::try_join_all(open.iter_mut().map(turn)).await.map(|_| began.elapsed())
}
