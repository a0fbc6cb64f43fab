//! `postroad certificate list|enable|disable|renew`: manages the TLS certificates that the ingress serves.

use std::{
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant},
};

use clap::{Args, Subcommand};
use data_encoding::BASE64;
use postroad_api::{
    endpoint,
    status::certificate::CertificateStatus,
    types::{CertificateEnable, CertificatePage, CertificateRenew},
};
use postroad_cluster::{
    certificate::view::Source,
    id::Name,
    printable::{printable, some},
};
use postroad_core::time::WallTime;
use postroad_host::{
    input::pem,
    output::{errors::Failure, format::relative_time, result::Output, table::Table},
};

use super::Context;

const RESULT_HINT: &str = "Orders run in the background. To see the result: postroad certificate list";

pub(super) const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// Short names of well-known certificate authorities, with their ACME directory URLs.
const AUTHORITIES: [(&str, &str); 2] =
    [("letsencrypt", LETS_ENCRYPT), ("letsencrypt-staging", "https://acme-staging-v02.api.letsencrypt.org/directory")];

/// How long a workload change waits for the ingress nodes to report on a new host name. They report immediately.
const REPORT_WAIT: Duration = Duration::from_secs(2);

/// Manage TLS certificates for the HTTP ingress
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad certificate list\n\n\
                        Each host name in an https:// address needs a certificate. You can provide it as a file on \
                        the ingress node, or let the cluster order and renew it through ACME.")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List host names with their certificate source, expiry, next order and last error
    #[command(after_help = "Example: postroad certificate list")]
    List,
    /// Order and renew certificates automatically for host names that have no certificate file
    #[command(after_help = "Example: postroad certificate enable letsencrypt --agree-terms\n\n\
                            The Let's Encrypt terms of service are at https://letsencrypt.org/repository/. A public \
                            certificate authority (CA) publishes every name that it issues a certificate for. \
                            Switching to another CA replaces all certificates.")]
    Enable {
        /// letsencrypt, letsencrypt-staging, or the URL of an ACME directory
        authority: String,
        /// Agree to the CA's terms of service
        #[arg(long, required = true)]
        agree_terms: bool,
        /// A PEM file with the root certificate of a private CA's server [default: the host's trusted CAs]
        #[arg(long, value_name = "FILE")]
        ca: Option<PathBuf>,
    },
    /// Stop ordering and renewing certificates, but keep using the current ones
    #[command(after_help = "Example: postroad certificate disable")]
    Disable,
    /// Order a certificate with a new key now, ahead of its scheduled renewal
    #[command(after_help = "Example: postroad certificate renew shop.example.org\n\n\
                            The command returns immediately, and the order runs in the background. Let's Encrypt \
                            issues at most five certificates per week for the same name.")]
    Renew {
        /// The host name
        name: String,
    },
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if the file cannot be read, the node is unreachable, or the cluster rejects the request.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let request = match &self.verb {
            Verb::List => endpoint::CERTIFICATE_PAGE.request(),
            Verb::Enable { authority, agree_terms, ca } => {
                let known = AUTHORITIES.iter().find(|(name, _)| name == authority);
                let directory = known.map_or(authority.as_str(), |(_, directory)| directory).to_owned();
                let roots_base64 = ca.as_deref().map(roots).transpose()?.unwrap_or_default();
                endpoint::CERTIFICATE_ENABLE.with(&CertificateEnable {
                    directory,
                    roots_base64,
                    agree_terms: *agree_terms,
                })
            }
            Verb::Disable => endpoint::CERTIFICATE_DISABLE.request(),
            Verb::Renew { name } => endpoint::CERTIFICATE_RENEW.with(&CertificateRenew { name: name.clone() }),
        };
        let (page, mut output) = context.call(request)?;
        let list = list(&page, context);
        output.human = match &self.verb {
            Verb::List | Verb::Disable => list,
            Verb::Enable { .. } => format!("{list}\n\nThe CA is not contacted until the first order. {RESULT_HINT}"),
            Verb::Renew { name } => format!("Requested a new certificate for {}. {RESULT_HINT}", printable(name)),
        };
        Ok(output)
    }
}

fn roots(file: &Path) -> Result<Vec<String>, Failure> {
    let roots = pem::read_certificates(file).map_err(|error| {
        Failure::usage(format!("could not use {}: {error}", file.display()))
            .hint("--ca must be a PEM file with the root certificate of the CA's server")
    })?;
    Ok(roots.iter().map(|root| BASE64.encode(root)).collect())
}

fn list(page: &CertificatePage, context: &Context) -> String {
    let mut table = Table::new(["name", "nodes", "source", "expires", "next order"]);
    for known in &page.certificates {
        let nodes = some(known.nodes.iter().map(|node| &node.node));
        let next = next_order(known, page.now).unwrap_or_default();
        table.row([known.name.clone(), nodes, source(known), expiry(known, page.now), next]);
    }
    let mut lines = vec![match &page.directory {
        Some(directory) => format!("ACME is enabled, using {}", printable(directory)),
        None => "ACME is not enabled".to_owned(),
    }];
    lines.push(if table.is_empty() {
        "no workload or link has an https:// address yet. To add one: postroad workload set NAME --url https://HOST"
            .to_owned()
    } else {
        table.render(context.style)
    });
    lines.extend(page.certificates.iter().filter_map(describe_problem));
    lines.join("\n\n")
}

/// Formats the certificate's source: once if all nodes agree, otherwise per node.
fn source(known: &CertificateStatus) -> String {
    let word = |source: Option<Source>| source.map_or("not reported", Source::as_str);
    match known.nodes.split_first() {
        Some((first, others)) if others.iter().all(|node| node.source == first.source) => word(first.source).to_owned(),
        _ => some(known.nodes.iter().map(|node| format!("{} on {}", word(node.source), node.node))),
    }
}

/// Formats the expiry time: once if it is the same on all nodes, otherwise per node.
fn expiry(known: &CertificateStatus, now: WallTime) -> String {
    let ends = || known.nodes.iter().filter_map(|node| Some((relative_time(node.expires?, now), &node.node)));
    let first = known.expires.map_or_default(|at| relative_time(at, now));
    if ends().all(|(end, _)| end == first) { first } else { some(ends().map(|(end, node)| format!("{end} on {node}"))) }
}

fn next_order(known: &CertificateStatus, now: WallTime) -> Option<String> {
    let running = known.ordered_by.as_ref().map(|node| format!("in progress on {node}"));
    running.or_else(|| known.next_attempt.map(|at| relative_time(at.max(now), now)))
}

/// Describes the problem with a host name's certificate, if any, and how to fix it.
fn describe_problem(known: &CertificateStatus) -> Option<String> {
    let text = match (&known.problem, &known.hint) {
        (Some(problem), Some(hint)) => format!("{problem}. {hint}"),
        _ => format!("the last order for {} failed: {}", known.name, known.last_error.as_ref()?),
    };
    Some(printable(&text).into_owned())
}

/// Summarizes a certificate for a workload's description.
pub(super) fn describe(known: &CertificateStatus, now: WallTime) -> String {
    let parts = [
        Some(format!("{}: certificate: {}", known.name, source(known))),
        known.expires.map(|at| format!("expires {}", relative_time(at, now))),
        next_order(known, now).map(|next| format!("next order {next}")),
        describe_problem(known),
    ];
    printable(&parts.into_iter().flatten().collect::<Vec<_>>().join("; ")).into_owned()
}

/// Returns certificate warnings for a workload whose addresses just changed. Request errors are ignored, because the
/// change has already been made.
pub(super) fn warnings(context: &Context, workload: &Name) -> Vec<String> {
    let deadline = Instant::now() + REPORT_WAIT;
    loop {
        let Ok((page, _)) = context.call(endpoint::CERTIFICATE_PAGE.request()) else {
            return Vec::new();
        };
        let own = || page.certificates.iter().filter(|known| known.workloads.contains(workload));
        if own().flat_map(|known| &known.nodes).all(|node| node.source.is_some()) || Instant::now() >= deadline {
            let awaited = |known: &CertificateStatus| {
                let is_awaited = known.expires.is_none() && next_order(known, page.now).is_some();
                is_awaited.then(|| {
                    format!(
                        "a certificate for {} is being ordered. To check its status: postroad certificate list",
                        known.name
                    )
                })
            };
            return own().filter_map(|known| describe_problem(known).or_else(|| awaited(known))).collect();
        }
        sleep(REPORT_WAIT / 20);
    }
}
