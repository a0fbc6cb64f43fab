//! A fake database node (a stand-in) and a client for it. The node reports its role to the balancer's probe. While it
//! is the primary, it accepts and counts writes.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use postroad_runtime::locks::lock;
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use super::wire;

/// The query of the balancer's probe.
pub(super) const PROBE: &str = "SELECT identity, epoch, role, replicas FROM status";
/// The only write that a stand-in knows.
const WRITE: &str = "INSERT INTO orders DEFAULT VALUES";

/// The role of a database node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    Primary { replica: &'static str },
    Replica,
}

#[derive(Debug)]
struct State {
    name: &'static str,
    role: Role,
    /// The epoch increases with each failover, so that the balancer can distinguish a new primary from an old one.
    epoch: u64,
    writes: u64,
}

impl State {
    fn respond(&mut self, query: &[u8]) -> Vec<u8> {
        if query == wire::terminated(PROBE) {
            return self.status();
        }
        if query != wire::terminated(WRITE) {
            return wire::error_response("0A000", "the mock server does not support this query");
        }
        match self.role {
            Role::Primary { .. } => {
                self.writes += 1;
                wire::command_complete("INSERT 0 1")
            }
            Role::Replica => wire::error_response("25006", "a replica is read-only"),
        }
    }

    fn status(&self) -> Vec<u8> {
        let (role, replicas) = match self.role {
            Role::Primary { replica } => ("PRIMARY", replica),
            Role::Replica => ("SECONDARY", ""),
        };
        let epoch = self.epoch.to_string();
        wire::one_row(&[("identity", self.name), ("epoch", &epoch), ("role", role), ("replicas", replicas)])
    }
}

/// A database node. Its port and its connections close when it is dropped.
#[derive(Debug)]
pub(super) struct FakeDatabase {
    state: Arc<Mutex<State>>,
    serving: JoinSet<()>,
}

impl FakeDatabase {
    pub(super) fn start(name: &'static str, address: SocketAddr, role: Role, epoch: u64) -> io::Result<Self> {
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let state = Arc::new(Mutex::new(State { name, role, epoch, writes: 0 }));
        let mut serving = JoinSet::new();
        serving.spawn(serve(TcpListener::from_std(listener)?, Arc::clone(&state)));
        Ok(Self { state, serving })
    }

    /// Stops the node, and returns once its port is closed.
    pub(super) async fn stop(mut self) {
        self.serving.shutdown().await;
    }

    /// Makes this node the primary of the next epoch. It reports the node named `replica` as its replica.
    pub(super) fn become_primary_with_replica(&self, replica: &'static str) {
        let mut state = lock(&self.state);
        state.role = Role::Primary { replica };
        state.epoch += 1;
    }

    pub(super) fn epoch(&self) -> u64 {
        lock(&self.state).epoch
    }

    /// How many writes it has accepted.
    pub(super) fn writes(&self) -> u64 {
        lock(&self.state).writes
    }
}

async fn serve(listener: TcpListener, state: Arc<Mutex<State>>) {
    let mut sessions = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        // Reaps the sessions that have finished. Their errors are ignored, because they only mean that a client has
        // left.
        while sessions.try_join_next().is_some() {}
        sessions.spawn(serve_session(stream, Arc::clone(&state)));
    }
}

async fn serve_session(mut stream: TcpStream, state: Arc<Mutex<State>>) -> io::Result<()> {
    // Every user may log in.
    wire::read_body(&mut stream).await?;
    let mut response = wire::authentication_ok();
    loop {
        response.extend(wire::ready_for_query());
        stream.write_all(&response).await?;
        let (kind, body) = wire::read_message(&mut stream).await?;
        if kind != wire::QUERY {
            return Ok(());
        }
        response = lock(&state).respond(&body);
    }
}

/// Connects, logs in, and writes once.
///
/// # Errors
/// Fails if the write is not confirmed.
pub(super) async fn write(address: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(&wire::startup("shop")).await?;
    read_until(&mut stream, wire::READY_FOR_QUERY).await?;
    stream.write_all(&wire::query(WRITE)).await?;
    read_until(&mut stream, wire::COMMAND_COMPLETE).await
}

async fn read_until(stream: &mut TcpStream, wanted: u8) -> io::Result<()> {
    loop {
        let (kind, body) = wire::read_message(stream).await?;
        if kind == wanted {
            return Ok(());
        }
        if kind == wire::ERROR_RESPONSE {
            return Err(io::Error::other(String::from_utf8_lossy(&body).replace('\0', " ")));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::demo::ports;

    #[tokio::test]
    async fn only_a_running_primary_accepts_writes() {
        let search_seed = std::process::id() + 1;
        let port = ports::free(1, search_seed).unwrap()[0];
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let node = FakeDatabase::start("a", address, Role::Replica, 1).unwrap();
        let refusal = write(address).await.unwrap_err();
        assert!(refusal.to_string().contains("read-only"), "{refusal}");
        assert_eq!(node.writes(), 0);

        node.become_primary_with_replica("b");
        write(address).await.unwrap();
        assert_eq!(node.writes(), 1);
        assert_eq!(node.epoch(), 2);

        node.stop().await;
        assert!(write(address).await.is_err());
    }
}
