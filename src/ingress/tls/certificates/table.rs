//! Selects the certificate for the server name that a client requests.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use postroad_cluster::certificate::{record::Validity, view::Source};
use postroad_core::time::WallTime;
use postroad_host::system::certificate::{self, CertifiedKey};
use postroad_trust::server_names;

/// A certificate with its key.
#[derive(Debug)]
pub(crate) struct LoadedCertificate {
    pub(super) key: Arc<CertifiedKey>,
    /// The lowercase names for which the certificate is served.
    pub(super) names: Vec<String>,
    pub(crate) validity: Validity,
    pub(super) source: Source,
}

impl LoadedCertificate {
    pub(super) fn new(key: Arc<CertifiedKey>, source: Source) -> Result<Self, String> {
        let read = key.cert.first().and_then(|leaf| server_names(leaf));
        let (names, validity) = read.ok_or("could not parse the certificate")?;
        Ok(Self { key, names, validity, source })
    }

    /// Parses the key and chain that the cluster ordered for `host`. The certificate is served only for that name.
    pub(crate) fn ordered(host: &str, pem: &[u8]) -> Result<Self, String> {
        let mut loaded = Self::new(certificate::from_pem(pem)?, Source::Acme)?;
        loaded.names.retain(|name| name == host);
        if loaded.names.is_empty() { Err(format!("it is not valid for {host}")) } else { Ok(loaded) }
    }
}

#[derive(Debug, Default)]
pub(super) struct Table {
    by_name: BTreeMap<String, Vec<Arc<LoadedCertificate>>>,
    /// `http.certificate`, which is used when no other certificate matches.
    fallback: Option<Arc<LoadedCertificate>>,
}

impl Table {
    pub(super) fn new<'a>(
        fallback: Option<&Arc<LoadedCertificate>>,
        all: impl Iterator<Item = &'a Arc<LoadedCertificate>>,
    ) -> Self {
        let mut by_name: BTreeMap<String, Vec<Arc<LoadedCertificate>>> = BTreeMap::new();
        for loaded in all {
            for name in &loaded.names {
                by_name.entry(name.clone()).or_default().push(Arc::clone(loaded));
            }
        }
        Self { by_name, fallback: fallback.cloned() }
    }

    /// Returns the best certificate for a host. A wildcard matches exactly one label (RFC 6125, 6.4.3). In order of
    /// priority, it prefers:
    ///
    /// 1. a valid certificate
    /// 2. a certificate from a file
    /// 3. an exact name over a wildcard
    /// 4. the latest expiry
    fn best_for_host(&self, host: &str, now: WallTime) -> Option<&LoadedCertificate> {
        let under =
            |name: &str, is_exact| self.by_name.get(name).into_iter().flatten().map(move |loaded| (loaded, is_exact));
        let wildcard = host.split_once('.').map_or_default(|(_, parent)| format!("*.{parent}"));
        let best = under(host, true).chain(under(&wildcard, false)).max_by_key(|(loaded, is_exact)| {
            let Validity { starts, expires } = loaded.validity;
            let is_valid = (starts..expires).contains(&now);
            (is_valid, is_valid && loaded.source == Source::File, is_valid && *is_exact, expires)
        });
        best.map(|(loaded, _)| &**loaded)
    }

    /// Returns the certificate for a client that requests this server name, or no name.
    pub(super) fn for_client(&self, requested: Option<&str>, now: WallTime) -> Option<&LoadedCertificate> {
        let host = requested.map(|name| name.trim_end_matches('.').to_ascii_lowercase());
        host.and_then(|host| self.best_for_host(&host, now)).or(self.fallback.as_deref())
    }

    /// The certificate that clients get for this host, if it is valid for the host.
    pub(super) fn for_address(&self, host: &str, now: WallTime) -> Option<&LoadedCertificate> {
        let fallback = self.fallback.as_deref();
        if host == "*" {
            // The names that clients will request are unknown, so any certificate file qualifies.
            let files = self.by_name.values().flatten().filter(|loaded| loaded.source == Source::File);
            fallback.or_else(|| files.max_by_key(|loaded| loaded.validity.expires).map(|loaded| &**loaded))
        } else if host.parse::<IpAddr>().is_ok() {
            // Clients do not send an IP address as the server name (RFC 6066, 3).
            fallback.filter(|loaded| loaded.names.iter().any(|name| name == host))
        } else {
            self.best_for_host(host, now)
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::{
        SignatureAlgorithm, SignatureScheme,
        sign::{Signer, SigningKey},
    };

    use super::*;

    #[derive(Debug)]
    struct NoKey;

    impl SigningKey for NoKey {
        fn choose_scheme(&self, _: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
            None
        }

        fn algorithm(&self) -> SignatureAlgorithm {
            SignatureAlgorithm::ECDSA
        }
    }

    /// Tests tell certificates apart by when they expire.
    fn loaded(names: &[&str], source: Source, expires: u64) -> Arc<LoadedCertificate> {
        Arc::new(LoadedCertificate {
            key: Arc::new(CertifiedKey::new(Vec::new(), Arc::new(NoKey))),
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            validity: Validity { starts: WallTime(0), expires: WallTime(expires) },
            source,
        })
    }

    #[test]
    fn a_client_gets_the_best_certificate_for_its_name() {
        let all = [
            loaded(&["default.test", "10.0.0.1"], Source::File, 99),
            loaded(&["*.a.test"], Source::File, 20),
            loaded(&["shop.a.test"], Source::File, 10),
            loaded(&["shop.a.test"], Source::Acme, 30),
        ];
        let table = Table::new(all.first(), all.iter());
        let end = |loaded: Option<&LoadedCertificate>| loaded.map(|loaded| loaded.validity.expires.0);
        for (requested, now, expected) in [
            (Some("shop.a.test"), 5, 10),
            (Some("SHOP.a.test."), 5, 10),
            (Some("shop.a.test"), 15, 20),
            (Some("shop.a.test"), 25, 30),
            (Some("shop.a.test"), 35, 30),
            (Some("blog.a.test"), 5, 20),
            (Some("a.test"), 5, 99),
            (Some("x.blog.a.test"), 5, 99),
            (None, 5, 99),
        ] {
            assert_eq!(end(table.for_client(requested, WallTime(now))), Some(expected), "{requested:?} at {now}");
        }
        for (host, expected) in
            [("*.a.test", Some(20)), ("*.b.test", None), ("*", Some(99)), ("10.0.0.1", Some(99)), ("a.test", None)]
        {
            assert_eq!(end(table.for_address(host, WallTime(5))), expected, "{host}");
        }
        assert!(Table::new(None, all.iter()).for_client(Some("other.test"), WallTime(5)).is_none());
    }
}
