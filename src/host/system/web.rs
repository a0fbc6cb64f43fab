//! The HTTP client for third-party services: alert receivers, Patroni and certificate authorities.

use std::{error::Error, io, iter, sync::Arc, time::Duration};

use postroad_transport::tls::crypto_provider;
pub use reqwest::{Client, ClientBuilder, Method, Response, StatusCode, Url};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, pki_types::CertificateDer};

use super::{
    dial::{NO_ANSWER, tls},
    http::USER_AGENT,
};

/// Prepares a client with a request timeout, which verifies `https` servers using `tls`.
///
/// The client does not follow redirects, because they could send a signed message anywhere. It keeps no idle
/// connections, so each request tests whether the server currently accepts connections. Like curl, it uses the proxies
/// from the environment unless the caller disables them.
pub fn client(tls: ClientConfig, timeout: Duration) -> ClientBuilder {
    Client::builder()
        .tls_backend_preconfigured(tls)
        .user_agent(USER_AGENT)
        .redirect(reqwest::redirect::Policy::none())
        .pool_max_idle_per_host(0)
        .timeout(timeout)
}

/// Builds a TLS configuration that trusts only these DER-encoded root certificates.
///
/// # Errors
/// Fails if a certificate cannot be parsed.
pub fn trusting(roots: &[Vec<u8>]) -> Result<ClientConfig, String> {
    let mut store = RootCertStore::empty();
    for root in roots {
        let added = store.add(CertificateDer::from(root.as_slice()));
        added.map_err(|error| format!("could not read a root certificate: {error}"))?;
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(crypto_provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    Ok(builder.with_root_certificates(store).with_no_client_auth())
}

/// Describes a failed request in plain words. The URL is omitted, because it may contain a secret.
pub fn explain(error: reqwest::Error) -> String {
    if error.is_timeout() {
        return NO_ANSWER.to_owned();
    }
    let error = error.without_url();
    let outermost: &(dyn Error + 'static) = &error;
    let cause = iter::successors(Some(outermost), |&error| error.source()).last().unwrap_or(outermost);
    cause.downcast_ref::<io::Error>().map_or_else(|| cause.to_string(), tls::explain)
}
