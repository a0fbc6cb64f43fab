//! The QUIC probe, which completes a handshake and closes the connection.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use postroad_host::system::dial::{self, tls::TlsClient};
use quinn::{ClientConfig, Endpoint, VarInt, crypto::rustls::QuicClientConfig};

/// The default ALPN protocol. A QUIC handshake requires one, and a server that does not support it rejects the
/// handshake before presenting its certificate.
pub(super) const HTTP_3: &str = "h3";

/// Performs a handshake with the server `name` at the first address that responds.
pub(super) async fn connect(
    tls: &TlsClient,
    name: &str,
    source: Option<IpAddr>,
    addresses: &[SocketAddr],
    within: Duration,
) -> Result<(), String> {
    let config = QuicClientConfig::try_from(tls.config()).map_err(|error| error.to_string())?;
    let config = ClientConfig::new(Arc::new(config));
    dial::first_of(addresses, within, |address| {
        let config = config.clone();
        async move {
            let endpoint = Endpoint::client(dial::local_end(source, address)).map_err(|error| dial::plain(&error))?;
            let connecting = endpoint.connect_with(config, address, name).map_err(|error| error.to_string())?;
            let alpn_message = || "the server does not support this application protocol (--alpn)".to_owned();
            let connection = connecting.await.map_err(|error| tls.quic_failure(&error, alpn_message))?;
            // The endpoint's background tasks send the close frame and then exit.
            connection.close(VarInt::from_u32(0), b"");
            Ok(())
        }
    })
    .await
}
