//! The service behind the demo's link. It echoes messages, receives one transfer and sends the other.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use super::traffic::{Fault, HELLO_BYTES, Kind, Traffic, expect_end, read_message, trailer};

/// Serves until the future is dropped, which resets its flows. A failed accept is retried almost immediately, because a
/// flow is waiting for each connection.
pub async fn serve(listener: Arc<TcpListener>, traffic: Arc<Traffic>) {
    let mut flows = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = flows.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((stream, from)) => {
                    flows.spawn(serve_connection(stream, from, Arc::clone(&traffic)));
                }
                Err(error) => {
                    tracing::warn!(%error, "the demo's service cannot accept connections");
                    tokio::time::sleep(std::time::Duration::from_millis(10)).await;
                }
            },
        }
    }
}

async fn serve_connection(stream: TcpStream, from: SocketAddr, traffic: Arc<Traffic>) {
    match flow(stream, from, &traffic).await {
        Ok(true) => {
            traffic.clean_ends.fetch_add(1, Ordering::Relaxed);
        }
        Ok(false) => {}
        Err(fault) => traffic.fault(fault),
    }
}

/// Serves one flow from its hello to its end. Returns `false` for a probe.
async fn flow(mut stream: TcpStream, from: SocketAddr, traffic: &Traffic) -> Result<bool, Fault> {
    let mut hello = [0; HELLO_BYTES];
    if stream.set_nodelay(true).is_err() || stream.read_exact(&mut hello).await.is_err() {
        // This may not be one of our flows. If it is, its other end reports the error.
        return Ok(false);
    }
    match Kind::from_hello(hello) {
        Some((Kind::Probe, _)) => {
            // A closed probe is not a fault, because the next probe shows whether the link works.
            let _ = stream.write_all(&hello).await;
            Ok(false)
        }
        Some((Kind::Chat, number)) => chat(stream, number).await.map(|()| true),
        Some((Kind::Upload, _)) => take(stream, traffic).await.map(|()| true),
        Some((Kind::Download, _)) => send(stream, traffic).await.map(|()| true),
        None => Err(Fault::Bytes(format!("a flow from {from} has an unexpected header"))),
    }
}

async fn chat(stream: TcpStream, flow: u64) -> Result<(), Fault> {
    let name = format!("message flow {flow} at the target");
    let (mut read, mut write) = stream.into_split();
    let mut sequence = 0;
    while read_message(&mut read, &name, flow, sequence).await? {
        let written = write.write_all(&super::test_data::message(flow, sequence)).await;
        written.map_err(|error| Fault::from_io_error(&name, &format!("replying to message {sequence}"), &error))?;
        sequence += 1;
    }
    write.shutdown().await.map_err(|error| Fault::from_io_error(&name, "ending", &error))
}

async fn take(stream: TcpStream, traffic: &Traffic) -> Result<(), Fault> {
    const FLOW: &str = "the transfer to the target, at the target";
    let (mut read, mut write) = stream.into_split();
    let received = traffic.upload.receive(&mut read, u64::MAX).await;
    let (count, hash) = received.map_err(|error| Fault::from_io_error(FLOW, "receiving", &error))?;
    let answered = write.write_all(&trailer(count, hash)).await;
    answered.map_err(|error| Fault::from_io_error(FLOW, "replying with the hash", &error))?;
    write.shutdown().await.map_err(|error| Fault::from_io_error(FLOW, "ending", &error))
}

async fn send(stream: TcpStream, traffic: &Traffic) -> Result<(), Fault> {
    const FLOW: &str = "the transfer from the target, at the target";
    let (mut read, mut write) = stream.into_split();
    expect_end(&mut read, FLOW).await?;
    let hash = traffic.download.send(&mut write, &traffic.pace).await;
    let hash = hash.map_err(|error| Fault::from_io_error(FLOW, "sending", &error))?;
    let trailer_result = write.write_all(&trailer(traffic.download.bytes, hash)).await;
    trailer_result.map_err(|error| Fault::from_io_error(FLOW, "sending the hash", &error))?;
    write.shutdown().await.map_err(|error| Fault::from_io_error(FLOW, "ending", &error))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{
        super::traffic::{Flows, open, probe},
        *,
    };

    async fn listener() -> (Arc<TcpListener>, SocketAddr) {
        let listener = Arc::new(TcpListener::bind("127.0.0.1:0").await.unwrap());
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    async fn run(mut flows: Flows, traffic: &Traffic) {
        traffic.pace.full_speed();
        while flows.transfers.join_next().await.is_some() {}
        traffic.end_chats();
        while flows.chats.join_next().await.is_some() {}
    }

    #[tokio::test]
    async fn all_data_arrives_and_flows_close_cleanly() {
        let (listener, address) = listener().await;
        let traffic = Traffic::new(3 << 20, 3);
        let serving = tokio::spawn(serve(listener, Arc::clone(&traffic)));
        probe(address, Duration::from_secs(10)).await.unwrap();
        run(open(address, &traffic), &traffic).await;
        assert_eq!(traffic.faults(), []);
        assert!(traffic.upload.is_equal() && traffic.download.is_equal());
        assert_ne!(traffic.upload.sent_hash.get(), traffic.download.sent_hash.get());
        assert!(traffic.answers.load(Ordering::Relaxed) >= 3);
        assert!((traffic.share() - 1.0).abs() < 1e-9);
        while traffic.clean_ends.load(Ordering::Relaxed) < traffic.flows() {
            tokio::task::yield_now().await;
        }
        serving.abort();
    }

    /// A proxy that changes the byte at `at` of the consumer's data, or resets the connection there.
    async fn meddler(to: SocketAddr, at: usize, reset: bool) -> SocketAddr {
        let (listener, address) = listener().await;
        tokio::spawn(async move {
            while let Ok((inner, _)) = listener.accept().await {
                let outer = TcpStream::connect(to).await.unwrap();
                let (mut inner_read, mut inner_write) = inner.into_split();
                let (mut outer_read, mut outer_write) = outer.into_split();
                let back = tokio::spawn(async move { tokio::io::copy(&mut outer_read, &mut inner_write).await });
                tokio::spawn(async move {
                    let mut seen = 0;
                    let mut piece = [0; 64];
                    while let Ok(length @ 1..) = inner_read.read(&mut piece).await {
                        if (seen..seen + length).contains(&at) {
                            if reset {
                                let socket = socket2::SockRef::from(outer_write.as_ref());
                                socket.set_linger(Some(Duration::ZERO)).unwrap();
                                outer_write.forget();
                                return back.abort();
                            }
                            piece[at - seen] ^= 1;
                        }
                        seen += length;
                        outer_write.write_all(&piece[..length]).await.unwrap();
                    }
                    outer_write.shutdown().await.unwrap();
                });
            }
        });
        address
    }

    #[tokio::test]
    async fn a_changed_byte_is_detected() {
        let (listener, address) = listener().await;
        let meddler = meddler(address, 7_777, false).await;
        let traffic = Traffic::new(64 << 10, 0);
        let serving = tokio::spawn(serve(listener, Arc::clone(&traffic)));
        run(open(meddler, &traffic), &traffic).await;
        let faults = traffic.faults();
        assert!(matches!(&faults[..], [Fault::Bytes(said)] if said.contains("corrupted")), "{faults:?}");
        assert!(!traffic.upload.is_equal() && traffic.download.is_equal());
        serving.abort();
    }

    #[tokio::test]
    async fn a_reset_flow_is_detected_at_both_ends() {
        let (listener, address) = listener().await;
        let meddler = meddler(address, 250, true).await;
        let traffic = Traffic::new(0, 1);
        let serving = tokio::spawn(serve(listener, Arc::clone(&traffic)));
        let mut flows = open(meddler, &traffic);
        flows.chats.join_next().await;
        let faults = traffic.faults();
        assert!(!faults.is_empty(), "the reset was not detected");
        assert_eq!(traffic.clean_ends.load(Ordering::Relaxed), 0);
        serving.abort();
    }
}
