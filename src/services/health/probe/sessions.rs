//! Caches TLS sessions so that probes can resume them, as clients do. A full handshake carries about 5 KB of
//! certificates, and ten probers connect to each server twice a minute. A resumed handshake is a quarter of that size.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_cluster::health::limits::SERVERS_MAX;
use postroad_host::system::dial::tls::{Encrypted, TlsClient, TrustStore};
use postroad_runtime::locks::lock;
use tokio::{io::AsyncReadExt, net::TcpStream, time::timeout};

/// The number of resumed handshakes between two full handshakes. Only a full handshake shows the certificate, so at the
/// default interval it is checked every five minutes.
const RESUMED_MAX: u32 = 9;

/// The address, the server name and the ALPN protocol.
type Key = (String, String, Option<String>);

/// The last session with each server.
#[derive(Debug, Default)]
pub(super) struct Sessions(Mutex<BTreeMap<Key, Session>>);

#[derive(Debug)]
struct Session {
    client: Arc<TlsClient>,
    resumed: u32,
}

impl Sessions {
    /// Performs a TLS handshake with the server `name` at `address`. It also returns the TLS client, which knows the
    /// certificate.
    pub(super) async fn encrypt(
        &self,
        trust: &TrustStore,
        (address, name): (&str, &str),
        protocol: Option<&str>,
        stream: TcpStream,
    ) -> Result<(Encrypted, Arc<TlsClient>), String> {
        let key = (address.to_owned(), name.to_owned(), protocol.map(str::to_owned));
        // The session is put back only on success, so a failure is always followed by a full handshake.
        let known = lock(&self.0).remove(&key).filter(|session| session.resumed < RESUMED_MAX);
        let session = match known {
            Some(Session { client, resumed }) => Session { client, resumed: resumed + 1 },
            None => Session { client: Arc::new(trust.client(name, protocol).await?), resumed: 0 },
        };
        let client = Arc::clone(&session.client);
        let encrypted = client.encrypt(stream).await?;
        let mut sessions = lock(&self.0);
        if sessions.len() >= SERVERS_MAX {
            sessions.clear();
        }
        sessions.insert(key, session);
        Ok((encrypted, client))
    }
}

/// Reads the session tickets that a server sends after the handshake. Their arrival cannot be detected, so this waits
/// for as long as the handshake took.
pub(super) async fn read_tickets(mut stream: Encrypted, handshake: Duration) {
    let _ = timeout(handshake, stream.read(&mut [0])).await;
}
