//! Validates and applies the certificate actions of operators and the leader.

use std::collections::BTreeSet;

use postroad_core::time::WallTime;

use super::{
    limits::{
        ACME_NAMES_MAX, CHALLENGE_TOKEN_BYTES_MAX, DIRECTORY_BYTES_MAX, FAILURE_CHARS_MAX, ISSUED_BYTES_MAX,
        ISSUED_LIFETIME_MIN, ROOTS_BYTES_MAX,
    },
    record::{Authority, CertificateRecords, Challenge, HostRecord, Issued, Order, OrderFailure, Validity},
    schedule::Obstacle,
};
use crate::{
    capability::{Applied, ClusterInfo, Entry, SecureHosts, holds},
    id::{NodeId, Version},
    printable::cleaned,
    refusal::{Refusal, code},
    sealed::Sealed,
};

const SEE_LIST: &str = "List the host names and their certificates: postroad certificate list";

/// The steps of an order are not audited. `certificate list` shows them, and they would only clutter the audit log.
const UNAUDITED: Applied = Applied::Changed { audit: None };

pub(super) fn enable(records: &mut CertificateRecords, authority: Authority) -> Result<Applied, Refusal> {
    check_authority(&authority)?;
    if records.enabled() == Some(&authority) {
        return Ok(Applied::Unchanged);
    }
    // Certificates from a staging CA must be replaced after switching to the production CA.
    let is_other = records.authority.as_ref().is_some_and(|known| known.directory != authority.directory);
    for record in records.hosts.values_mut() {
        record.forget_failures();
        record.is_outdated |= is_other;
    }
    if is_other {
        records.account = None;
        records.is_account_outdated = false;
    }
    let audit = format!("ACME enabled, and the terms of {} agreed to", authority.directory);
    records.authority = Some(authority);
    records.is_enabled = true;
    records.order = None;
    Ok(Applied::audited(audit))
}

fn check_authority(Authority { directory, roots }: &Authority) -> Result<(), Refusal> {
    let server = directory.strip_prefix("https://").and_then(|rest| rest.split('/').next()).unwrap_or_default();
    // The URL is visible to everyone, so it must not contain a password.
    let is_plain = directory.bytes().all(|byte| byte.is_ascii_graphic()) && !server.contains('@');
    if server.is_empty() || !is_plain || directory.len() > DIRECTORY_BYTES_MAX {
        return Err(Refusal::new(
            code::ADDRESS_INVALID,
            "the CA must be a known name or an https:// URL without a password",
            "Specify letsencrypt, letsencrypt-staging, or the URL of an ACME directory",
        ));
    }
    if roots.iter().map(|root| root.len() + 1).sum::<usize>() > ROOTS_BYTES_MAX {
        let found = format!("the root certificates exceed the limit of {} KiB", ROOTS_BYTES_MAX >> 10);
        return Err(Refusal::new(
            code::TOO_MANY,
            found,
            "Use a file that contains only the root certificate for the CA's server",
        ));
    }
    Ok(())
}

pub(super) fn disable(records: &mut CertificateRecords) -> Applied {
    if !records.is_enabled {
        return Applied::Unchanged;
    }
    records.is_enabled = false;
    records.retire_account();
    Applied::audited("ACME disabled".to_owned())
}

impl Obstacle {
    /// Returns the error that explains why no certificate is ordered for this name.
    #[must_use]
    pub fn refusal(self, host: &str) -> Refusal {
        let (reason, hint) = self.explain();
        Refusal::new(code::ACME_IMPOSSIBLE, format!("cannot order a certificate for {host}: {reason}"), hint)
    }
}

fn check_host(records: &CertificateRecords, host: &str, served: &SecureHosts) -> Result<(), Refusal> {
    if !served.contains_key(host) {
        let found = format!("no workload or link has an https:// address with the host {}", cleaned(host, 80));
        return Err(Refusal::new(code::ACME_IMPOSSIBLE, found, SEE_LIST));
    }
    let disabled = records.enabled().is_none().then_some(Obstacle::Disabled);
    Obstacle::of_name(host).or(disabled).map_or(Ok(()), |obstacle| Err(obstacle.refusal(host)))
}

pub(super) fn renew(
    records: &mut CertificateRecords,
    host: &str,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    check_host(records, host, &cluster.secure_hosts(None))?;
    // A name without a record is due anyway.
    let Some(record) = records.hosts.get_mut(host) else { return Ok(Applied::Unchanged) };
    record.replace_now();
    records.failed_at = WallTime(0);
    Ok(Applied::audited(format!("a new certificate for {host} was requested")))
}

pub(super) fn begin(
    records: &mut CertificateRecords,
    entry: Entry,
    host: String,
    by: NodeId,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    let served = cluster.secure_hosts(None);
    check_host(records, &host, &served)?;
    if records.order.is_some() || records.due(&host) > entry.at {
        let found = format!("{host} is not due for renewal, or another order is in progress");
        return Err(Refusal::new(code::VERSION_CHANGED, found, SEE_LIST));
    }
    let others = records.hosts.keys().filter(|known| **known != host);
    if others.clone().filter(|known| served.contains_key(*known)).count() >= ACME_NAMES_MAX {
        return Err(Obstacle::Full.refusal(&host));
    }
    let has_capacity = others.count() < ACME_NAMES_MAX;
    records.hosts.retain(|known, record| {
        let expires = record.issued.as_ref().map(|issued| issued.validity.expires);
        served.contains_key(known) || has_capacity && expires.unwrap_or_default().max(record.retry_at) > entry.at
    });
    records.hosts.entry(host.clone()).or_default();
    let order = Order { id: entry.version, host, by, began: entry.at, is_accepted: false, challenge: None };
    records.order = Some(Box::new(order));
    Ok(UNAUDITED)
}

/// The order with this id and the record of its name, unless it has ended.
fn running(records: &mut CertificateRecords, id: Version) -> Result<(&mut Order, &mut HostRecord), Refusal> {
    let order = records.order.as_deref_mut().filter(|order| order.id == id);
    let found = order.and_then(|order| records.hosts.get_mut(&order.host).map(|record| (order, record)));
    found.ok_or_else(|| Refusal::new(code::VERSION_CHANGED, "the order has ended", SEE_LIST))
}

fn unusable(found: &str) -> Refusal {
    Refusal::new(code::ACME_IMPOSSIBLE, found, "Check the CA's settings, or choose another CA")
}

fn check_size(sealed: &Sealed) -> Result<(), Refusal> {
    if sealed.ciphertext.0.len() <= ISSUED_BYTES_MAX {
        return Ok(());
    }
    Err(unusable(&format!("the key and its certificate chain exceed the limit of {} KiB", ISSUED_BYTES_MAX >> 10)))
}

pub(super) fn account(records: &mut CertificateRecords, order: Version, sealed: Sealed) -> Result<Applied, Refusal> {
    running(records, order)?;
    check_size(&sealed)?;
    records.account = Some(sealed);
    records.is_account_outdated = false;
    Ok(UNAUDITED)
}

pub(super) fn accepted(records: &mut CertificateRecords, order: Version) -> Result<Applied, Refusal> {
    running(records, order)?.0.is_accepted = true;
    Ok(UNAUDITED)
}

pub(super) fn challenge(
    records: &mut CertificateRecords,
    order: Version,
    challenge: Challenge,
) -> Result<Applied, Refusal> {
    let (order, _) = running(records, order)?;
    // The ingress serves both values to anyone, so the CA must not be able to inject markup into them.
    let is_base64url = |text: &str| {
        (1..=CHALLENGE_TOKEN_BYTES_MAX).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    if !is_base64url(&challenge.token) || !is_base64url(&challenge.thumbprint) {
        return Err(unusable("the CA's challenge has an invalid token"));
    }
    order.challenge = Some(challenge);
    Ok(UNAUDITED)
}

pub(super) fn issued(
    records: &mut CertificateRecords,
    entry: Entry,
    order: Version,
    sealed: Sealed,
    expires: WallTime,
) -> Result<Applied, Refusal> {
    // This is idempotent, so a retry after a lost reply succeeds.
    if records.sealed().any(|known| known.key == sealed.key) {
        return Ok(Applied::Unchanged);
    }
    let (order, record) = running(records, order)?;
    check_size(&sealed)?;
    if expires < entry.at.after(ISSUED_LIFETIME_MIN) {
        return Err(unusable("the new certificate has already expired according to the cluster's clock"));
    }
    let issued = Issued { sealed, validity: Validity { starts: entry.at, expires }, readers: BTreeSet::new() };
    *record = HostRecord { issued: Some(issued), ..HostRecord::default() };
    let audit = format!("a certificate for {} was issued", order.host);
    records.order = None;
    Ok(Applied::Found { audit })
}

pub(super) fn failed(
    records: &mut CertificateRecords,
    entry: Entry,
    order: Version,
    failure: &OrderFailure,
) -> Result<Applied, Refusal> {
    let (_, record) = running(records, order)?;
    record.back_off(failure, entry.at);
    record.last_error = Some((failure.cause, cleaned(&failure.reason, FAILURE_CHARS_MAX)));
    records.order = None;
    records.failed_at = entry.at;
    Ok(UNAUDITED)
}

pub(super) fn check(records: &CertificateRecords) -> Result<(), String> {
    holds(records.hosts.len() <= ACME_NAMES_MAX, || format!("{} names have certificates", records.hosts.len()))?;
    let is_valid_order = |order: &Order| records.enabled().is_some() && records.hosts.contains_key(&order.host);
    holds(records.order.as_deref().is_none_or(is_valid_order), || "an order has no CA or no host name".to_owned())
}
