//! Tests the balancer's key exchange, and its reports about certificates that keep new clients from connecting.

use std::{fs, sync::Arc};

use data_encoding::BASE64;
use postroad::{
    media::{dial, server, session::Session, wire},
    system::certificate::{CertificateFiles, ServerCertificate},
};
use postroad_cluster::media::placement::RelayState;
use postroad_transport::tls::crypto_provider;
use quinn::{
    ClientConfig, Endpoint, ServerConfig,
    crypto::rustls::QuicClientConfig,
    rustls::{
        self, NamedGroup, RootCertStore,
        pki_types::{CertificateDer, pem::PemObject as _},
    },
};
use rcgen::{CertificateParams, KeyPair, date_time_ymd};

use super::support::MediaSite;

const DRAFT: u8 = 18;

/// Replaces the site's certificate and key with a new pair that expires at the start of `year`.
fn replace_certificate(site: &MediaSite, year: i32) {
    let key = KeyPair::generate().unwrap();
    let mut parameters = CertificateParams::new(["localhost".to_owned()]).unwrap();
    parameters.not_after = date_time_ymd(year, 1, 1);
    let certificate = parameters.self_signed(&key).unwrap();
    let pem = |label: &str, bytes: &[u8]| {
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(bytes))
    };
    fs::write(site.file("certificate"), pem("CERTIFICATE", certificate.der())).unwrap();
    fs::write(site.file("key"), pem("PRIVATE KEY", &key.serialize_der())).unwrap();
}

fn relay_config(site: &MediaSite) -> ServerConfig {
    let [certificate, key] = ["certificate", "key"].map(|name| site.hosts.path(name));
    let files = CertificateFiles { section: "media", unusable: "UNUSABLE", exposed: "EXPOSED", certificate, key };
    server::config(&Arc::new(ServerCertificate::read(files).unwrap()), &[DRAFT]).unwrap()
}

/// Starts a relay that only keeps its sessions open.
fn idle_relay(site: &MediaSite, port: u16) -> Endpoint {
    let endpoint = dial::endpoint(([127, 0, 0, 1], port).into(), Some(relay_config(site))).unwrap();
    let accepting = endpoint.clone();
    tokio::spawn(async move {
        while let Some(incoming) = accepting.accept().await {
            tokio::spawn(async move {
                let session = Session::accept(incoming.await.ok()?, &[DRAFT]).await.ok()?;
                Some(session.connection.closed().await)
            });
        }
    });
    endpoint
}

#[test]
fn relay_is_down_once_its_certificate_is_rejected() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let site = MediaSite::new();
    let [_unchanged, pinned] = site.relay_ports.map(|port| idle_relay(&site, port));
    let balancer = site.balancer("drafts = [18]");

    replace_certificate(&site, 4000);
    pinned.set_server_config(Some(relay_config(&site)));
    balancer.wait_for("certificate fingerprint mismatch");
    site.until(|report| report.relays.values().map(|relay| relay.state).eq([RelayState::Up, RelayState::Down]));
}

#[test]
fn balancer_with_expired_certificate_is_unavailable() {
    let site = MediaSite::new();
    replace_certificate(&site, 2020);
    site.write_table("", 0);
    let balancer = site.start_balancer();
    balancer.wait_for("media balancer started");
    site.until(|report| report.unavailable.as_ref().is_some_and(|reason| reason.ends_with("has expired")));
}

#[tokio::test]
async fn client_that_offers_only_p384_is_accepted() {
    let site = MediaSite::new();
    let address = idle_relay(&site, 0).local_addr().unwrap();
    let mut provider = crypto_provider();
    provider.kx_groups.retain(|group| group.name() == NamedGroup::secp384r1);
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(site.file("certificate")).unwrap()).unwrap();
    let builder = rustls::ClientConfig::builder_with_provider(Arc::new(provider));
    let mut tls =
        builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth();
    tls.alpn_protocols = vec![wire::protocol(DRAFT).into_bytes()];
    let config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));

    let client = dial::endpoint(([127, 0, 0, 1], 0).into(), None).unwrap();
    client.connect_with(config, address, "localhost").unwrap().await.unwrap();
}
