//! Verifies the certificates of database servers in the same way as their own clients do.
//!
//! The PostgreSQL, MariaDB and MySQL manuals describe how to create certificates that webpki rejects: X.509 version 1
//! certificates, and self-signed CA certificates used as server certificates.

use core::net::Ipv4Addr;

use postroad_cluster::certificate::record::Validity;
use postroad_core::time::WallTime;
use rustls_pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};
use webpki::RawPublicKeyEntity;
use x509_parser::prelude::{ASN1Time, FromDer, GeneralName, X509Certificate};

/// The maximum number of intermediates to consider. Real chains have one or two, and each costs signature checks.
const INTERMEDIATES_MAX: usize = 8;

type Algorithms<'a> = &'a [&'a dyn SignatureVerificationAlgorithm];

/// Whether the key in `certificate` signed `message` with one of the `algorithms`.
#[must_use]
pub fn is_signed_with(certificate: &[u8], algorithms: Algorithms<'_>, message: &[u8], signature: &[u8]) -> bool {
    parse(certificate).is_some_and(|signer| has_signed(&signer, algorithms, message, signature))
}

/// Checks that a server's certificate chains to one of the `authorities`, or is itself a self-signed certificate among
/// them. Host names are not checked, as with libpq's `verify-ca`.
///
/// # Errors
/// Returns a human-readable reason if the certificate is rejected.
pub fn verify_foreign_chain(
    server: &[u8],
    intermediates: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
    algorithms: Algorithms<'_>,
    now: UnixTime,
) -> Result<(), &'static str> {
    let mut current = parse(server).ok_or("the certificate cannot be read")?;
    let authorities: Vec<_> = authorities.iter().filter_map(|der| parse(der)).collect();
    let mut unused: Vec<_> = intermediates.iter().take(INTERMEDIATES_MAX).filter_map(|der| parse(der)).collect();
    let mut below = 0;
    loop {
        check_use(&current, now)?;
        // A self-signed certificate is its own issuer.
        if authorities.iter().any(|authority| has_issued(authority, &current, algorithms)) {
            return Ok(());
        }
        let issuer = unused
            .iter()
            .position(|candidate| may_issue(candidate, below) && has_issued(candidate, &current, algorithms));
        current = unused.swap_remove(issuer.ok_or("the certificate was not issued by any of the configured CAs")?);
        below += 1;
    }
}

/// Returns the host names (in lowercase) and IPv4 addresses that a web server's certificate covers, and its validity
/// period.
#[must_use]
pub fn server_names(certificate: &[u8]) -> Option<(Vec<String>, Validity)> {
    let certificate = parse(certificate)?;
    let alternatives = certificate.subject_alternative_name().ok().flatten();
    let names = alternatives.iter().flat_map(|found| &found.value.general_names).filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        GeneralName::IPAddress(bytes) => {
            <[u8; 4]>::try_from(*bytes).ok().map(|octets| Ipv4Addr::from(octets).to_string())
        }
        _ => None,
    });
    let wall = |time: ASN1Time| WallTime(u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1_000));
    let starts = wall(certificate.validity().not_before);
    let expires = wall(certificate.validity().not_after);
    Some((names.collect(), Validity { starts, expires }))
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

fn has_signed(signer: &X509Certificate<'_>, algorithms: Algorithms<'_>, message: &[u8], signature: &[u8]) -> bool {
    let key = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    let Ok(key) = RawPublicKeyEntity::try_from(&key) else { return false };
    algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
}

fn has_issued(issuer: &X509Certificate<'_>, issued: &X509Certificate<'_>, algorithms: Algorithms<'_>) -> bool {
    issuer.subject().as_raw() == issued.issuer().as_raw()
        && has_signed(issuer, algorithms, issued.tbs_certificate.as_ref(), &issued.signature_value.data)
}

/// Whether this is a CA certificate whose path length constraint allows `below` intermediates under it.
fn may_issue(certificate: &X509Certificate<'_>, below: u32) -> bool {
    let Ok(Some(constraints)) = certificate.basic_constraints() else { return false };
    constraints.value.ca
        && constraints.value.path_len_constraint.is_none_or(|most| below <= most)
        && certificate.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
}

fn check_use(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), &'static str> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let validity = certificate.validity();
    if now > validity.not_after.timestamp() {
        return Err("the certificate has expired");
    }
    if now < validity.not_before.timestamp() {
        return Err("the certificate is not valid yet according to this host's clock");
    }
    if !certificate.extended_key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth)) {
        return Err("the certificate is not a server certificate");
    }
    if certificate.extensions().iter().any(|extension| extension.critical && extension.parsed_extension().unsupported())
    {
        return Err("the certificate has an unknown critical extension");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};

    use super::*;

    type Made = (CertificateDer<'static>, Issuer<'static, KeyPair>);

    fn make(name: &str, issuer: Option<&Made>, change: impl FnOnce(&mut CertificateParams)) -> Made {
        let mut params = CertificateParams::default();
        let key = KeyPair::generate().unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        let signed = issuer.map_or_else(|| params.self_signed(&key), |(_, issuer)| params.signed_by(&key, issuer));
        (signed.unwrap().der().clone(), Issuer::new(params, key))
    }

    #[test]
    fn verifies_chains_like_database_clients() {
        let authority = |params: &mut CertificateParams| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let root = make("root", None, authority);
        let namesake = make("root", None, authority);
        let middle = make("middle", Some(&root), authority);
        let server = make("server", Some(&middle), |_| {});
        let forged = make("forged", Some(&server), |_| {});
        let lower = make("lower", Some(&middle), authority);
        let too_deep = make("deep", Some(&lower), |_| {});
        let expired = make("old", Some(&root), |params| params.not_after = rcgen::date_time_ymd(2001, 1, 1));
        let client = make("client", Some(&root), |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        });
        let table: [(&str, &[&Made], &Made, bool); 10] = [
            ("self-signed", &[&root], &root, true),
            ("through an intermediate one", &[&server, &middle], &root, true),
            ("with the root, in any order", &[&server, &root, &middle], &root, true),
            ("without the intermediate one", &[&server], &root, false),
            ("another root of that name", &[&server, &middle, &root], &namesake, false),
            ("itself, not self-signed", &[&server, &middle], &server, false),
            ("issued by a server", &[&forged, &server, &middle], &root, false),
            ("beyond the path's length", &[&too_deep, &lower, &middle], &root, false),
            ("expired", &[&expired], &root, false),
            ("for clients", &[&client], &root, false),
        ];
        let now = UnixTime::since_unix_epoch(Duration::from_hours(500_000));
        for (case, chain, trusted, is_valid) in table {
            let chain: Vec<_> = chain.iter().map(|issued| issued.0.clone()).collect();
            let trusted = std::slice::from_ref(&trusted.0);
            let verified = verify_foreign_chain(&chain[0], &chain[1..], trusted, webpki::ALL_VERIFICATION_ALGS, now);
            assert_eq!(verified.is_ok(), is_valid, "{case}: {verified:?}");
        }
    }
}
