//! `--url`: adds a workload's address to every ingress node, and handles its DNS records and certificate.

pub(in crate::cli) mod records;

use std::{collections::BTreeSet, net::IpAddr};

use postroad_api::{
    Failure, endpoint,
    types::{CertificateEnable, Workload, WorkloadSpec, hosts::HostPage},
};
use postroad_client::{
    options::workload::Flags,
    plan::{draft::Draft, hosts},
};
use postroad_cluster::{
    certificate::schedule::Obstacle,
    printable::{printable, some},
    workload::ingress::{HttpAddress, HttpAddresses},
};
use postroad_core::collect::Collect as _;
use postroad_host::output::progress::ProgressOutput;

use self::records::{DnsRecord, ask_host};
use crate::cli::{Context, certificate::LETS_ENCRYPT, confirm};

/// Assigns the URLs from the flags to the draft's ingress nodes.
pub(super) fn assign(
    context: &Context,
    draft: &mut Draft,
    flags: &Flags,
    before: Option<&Workload>,
) -> Result<(), Failure> {
    if !flags.has("url") {
        return Ok(());
    }
    let urls: Vec<&str> = flags.values("url").into_iter().flat_map(str::split_whitespace).collect();
    if !urls.is_empty() && draft.spec.port.is_none() {
        return Err(Failure::usage(format!("{} has a URL, but no port to forward requests to", draft.name))
            .hint("Specify the port that the program listens on, such as --port 80"));
    }
    let named: Vec<&str> = flags.values("from").into_iter().filter_map(|from| from.split('=').next()).collect();
    let page = hosts::with_ingresses(&context.client()?)?;
    let earlier = before.map_or_default(|before| before.spec.from.clone());
    draft.warnings.extend(hosts::spread(&page, &urls, &named, &earlier, &mut draft.spec.from)?);
    let urls_of = |spec: &WorkloadSpec| addresses(spec).map(|(_, address)| address.url()).collect_set();
    let old = before.map_or_default(|before| urls_of(&before.spec));
    let new = urls_of(&draft.spec);
    if !urls.is_empty() && !draft.is_declared && !old.is_subset(&new) {
        let lost = some(old.difference(&new));
        draft.warnings.push(format!("{lost} is no longer served. To keep an address, repeat --url for it"));
    }
    Ok(())
}

/// Iterates over the HTTP addresses, each with its node.
fn addresses(spec: &WorkloadSpec) -> impl Iterator<Item = (&String, HttpAddress)> {
    let parsed = |text| HttpAddresses::new(text).and_then(|addresses| addresses.parse_each().ok()).unwrap_or_default();
    spec.from.iter().flat_map(move |(node, text)| parsed(text).into_iter().map(move |address| (node, address)))
}

/// Lists the DNS records that new `--url` addresses need, and offers ACME if the cluster has never used it. This is the
/// last step before the workload is submitted. If `yes` is `None`, ACME is not offered.
pub(in crate::cli) fn publish(
    context: &Context,
    draft: &mut Draft,
    flags: &Flags,
    before: Option<&Workload>,
    yes: Option<bool>,
) -> Result<(), Failure> {
    let earlier: Vec<_> = before.iter().flat_map(|before| addresses(&before.spec)).collect();
    let new: Vec<_> = addresses(&draft.spec).filter(|address| !earlier.contains(address)).collect();
    if !flags.has("url") || new.is_empty() {
        return Ok(());
    }
    let page = hosts::with_ingresses(&context.client()?)?;
    let names = new.iter().filter_map(|(node, address)| Some((address.host.as_deref()?, node.as_str())));
    let names = names.filter(|(name, _)| name.parse::<IpAddr>().is_err()).collect_set();
    let records = records::list(&page, &names, |node| ask_host(context, node));
    let uncertified = some(hosts_without_certificate(&page, &new));
    if !records.is_empty() {
        draft.done.lines.push("Set these DNS records:".to_owned());
        draft.done.lines.extend(records.iter().map(|record| record.line.clone()));
        if let Some(name) =
            new.iter().filter(|(_, address)| address.is_secure).find_map(|(_, address)| address.host.as_deref())
        {
            // Failed orders are retried with increasing backoff.
            let hint = format!(
                "If the records are new, order the certificate once they resolve: postroad certificate renew {name}"
            );
            draft.done.lines.push(printable(&hint).into_owned());
        }
        draft.done.fields.insert("dns_records".to_owned(), records.iter().map(DnsRecord::to_json).collect());
    }
    let question = format!(
        "{uncertified} needs a certificate. The cluster can order one from Let's Encrypt if you agree to the terms at \
         https://letsencrypt.org/repository/"
    );
    // If the user declines, the workload still runs, and its warnings explain how to get a certificate.
    if !uncertified.is_empty() && yes.is_some_and(|yes| confirm(yes, &question).is_ok()) {
        let requested =
            CertificateEnable { directory: LETS_ENCRYPT.to_owned(), roots_base64: Vec::new(), agree_terms: true };
        context.send(endpoint::CERTIFICATE_ENABLE.with(&requested))?;
        ProgressOutput::new(context.style, context.global.json).line(
            "ACME is enabled with Let's Encrypt, under the terms at https://letsencrypt.org/repository/. To undo: \
             postroad certificate disable",
        );
    }
    Ok(())
}

/// Returns the host names to offer ACME for. It is not offered if the operator has already chosen a CA, disabled ACME
/// or put certificate files on a node.
fn hosts_without_certificate<'a>(page: &HostPage, new: &'a [(&String, HttpAddress)]) -> BTreeSet<&'a str> {
    let needs_acme = |node: &String| {
        page.hosts
            .iter()
            .any(|host| host.node == *node && host.ingress.as_ref().is_some_and(|ingress| ingress.needs_acme))
    };
    let secure = new.iter().filter(|(node, address)| !page.has_authority && address.is_secure && needs_acme(node));
    secure
        .filter_map(|(_, address)| address.host.as_deref())
        .filter(|name| Obstacle::of_name(name).is_none())
        .collect_set()
}

#[cfg(test)]
mod tests {
    use postroad_api::types::hosts::{Host, IngressSetup};
    use postroad_cluster::id::NodeId;

    use super::{records::values, *};

    fn host(listener: &str, advertised: &str, needs_acme: bool) -> Host {
        let ingress = Some(IngressSetup { listeners: vec![listener.parse().unwrap()], needs_acme });
        let advertised = Some(advertised.to_owned());
        Host { id: NodeId(1), node: "a".to_owned(), advertised, takes_workloads: true, capacity: None, ingress }
    }

    #[test]
    fn offers_acme_only_if_unconfigured_and_applicable() {
        for (urls, has_authority, needs_acme, expected) in [
            ("https://a.test http://b.test https://*.c.test https://192.0.2.1", false, true, "a.test"),
            ("https://a.test", true, true, ""),
            ("https://a.test", false, false, ""),
        ] {
            let spec = WorkloadSpec { from: [("a".to_owned(), urls.to_owned())].into(), ..WorkloadSpec::default() };
            let page = HostPage { hosts: vec![host("0.0.0.0:443", "", needs_acme)], has_authority, last_owner: None };
            assert_eq!(some(hosts_without_certificate(&page, &addresses(&spec).collect::<Vec<_>>())), expected);
        }
    }

    #[test]
    fn dns_record_uses_an_address_the_ingress_listens_on() {
        // The third column is what the host reports. A `?` is a record whose value the operator has to look up.
        for (listener, advertised, own, expected) in [
            ("0.0.0.0:80", "192.0.2.1:9443", "192.0.2.9 2001:db8::1", "192.0.2.1"),
            ("192.0.2.7:80", "10.0.0.1:9443", "", "192.0.2.7"),
            ("0.0.0.0:80", "[2001:db8::1]:9443", "", "?"),
            ("0.0.0.0:80", "[2001:db8::1]:9443", "192.0.2.1 2001:db8::1", "192.0.2.1"),
            ("[::]:80", "[2001:db8::1]:9443", "10.0.0.1 192.0.2.1 2001:db8::2", "192.0.2.1 2001:db8::1"),
            ("[::]:80", "[2001:db8::1]:9443", "2001:db8::1", "2001:db8::1"),
            ("[::]:80", "[2001:db8::1]:9443", "", "2001:db8::1 ?"),
            ("[::]:80", "192.0.2.1:9443", "192.0.2.1 fd00::1 2001:db8::1", "192.0.2.1 2001:db8::1"),
            ("[::]:80", "192.0.2.1:9443", "192.0.2.1 fd00::1", "192.0.2.1"),
        ] {
            let own: Vec<IpAddr> = own.split_whitespace().map(|ip| ip.parse().unwrap()).collect();
            let found = values(&host(listener, advertised, false), || own);
            let mut shown: Vec<String> = found.ips.iter().map(ToString::to_string).collect();
            if found.is_ipv4_missing {
                shown.push("?".to_owned());
            }
            assert_eq!(shown.join(" "), expected, "{listener} {advertised}");
        }
    }
}
