//! The model for the Addresses page: each HTTP address on each node, with the node's check result and its certificate.

use std::collections::BTreeMap;

use postroad_actors::{
    certificate::status::{CertificateStatus, NodeCertificate},
    workload::routing::checks::AddressReport,
};
use postroad_cluster::{
    certificate::view::Source,
    id::NodeId,
    limits::REASON_BYTES_MAX,
    printable::cleaned,
    workload::{hsts::Hsts, ingress::HttpAddress},
};
use postroad_core::{collect::StableSort, time::WallTime};
use serde::{Deserialize, Serialize};

use super::{
    answers::{Answers, Condition, Excerpt},
    balancers::NodeBalancers,
    query::Query,
};

/// The default number of addresses per page.
const LIMIT: usize = 100;

/// An address that a workload or link defines for one node.
#[derive(Clone, Debug)]
pub struct Definition<'a> {
    pub node: NodeId,
    pub name: &'a str,
    pub is_link: bool,
    pub address: HttpAddress,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    #[serde(flatten)]
    pub excerpt: Excerpt,
    pub now: WallTime,
    /// Sorted by state, worst first.
    pub addresses: Vec<Address>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    pub url: String,
    pub node: String,
    /// Either `workload` or `link`. `name` identifies the workload or link that receives the requests.
    pub kind: String,
    pub name: String,
    /// The service and port that the address selects, overriding the workload's defaults.
    #[serde(default)]
    pub service: Option<String>,
    #[serde(default)]
    pub port: Option<u16>,
    pub state: Condition,
    pub redirect: Option<String>,
    /// The value of the HSTS header.
    pub hsts: Option<String>,
    pub certificate: Option<NodeCertificate>,
    /// Why the address is not ok, and the progress of any move from a link to a workload.
    pub why: String,
}

/// The collected data about the addresses.
#[derive(Debug)]
pub struct Findings<'a> {
    pub answers: &'a Answers<NodeBalancers>,
    /// Only available on control nodes.
    pub certificates: Option<&'a [CertificateStatus]>,
    pub now: WallTime,
}

impl Findings<'_> {
    /// Builds the page for a query.
    pub fn page(&self, mut definitions: Vec<Definition<'_>>, query: &Query) -> Addresses {
        definitions.stable_sort_by_key(|definition| {
            (definition.address.host.clone(), definition.address.path.clone(), definition.node, definition.is_link)
        });
        let same = definitions.chunk_by(|a, b| a.node == b.node && a.address.conflicts(&b.address));
        let rows = same.map(|same| match same {
            [workload, .., link] if !workload.is_link && link.is_link => self.moving(link, workload),
            _ => self.row(&same[0]),
        });
        let mut all: Vec<Address> = rows.collect();
        self.mark_shared_failures(&mut all);
        all.stable_sort_by_key(|address| address.state);
        let has_text = |address: &Address, text: &str| {
            [&address.url, &address.node, &address.name].iter().any(|word| word.to_lowercase().contains(text))
        };
        let excerpt = Excerpt::take(&mut all, query, LIMIT, |address| address.state, has_text);
        Addresses { excerpt, now: self.now, addresses: all }
    }

    /// All nodes of an address forward to the same program. If that program fails requests on one node, this marks the
    /// address as degraded on the other nodes too, even if they have no clients and their checks pass.
    fn mark_shared_failures(&self, addresses: &mut [Address]) {
        let mut failing = BTreeMap::new();
        for node in self.answers.by_node.keys() {
            let Some(reports) = self.answers.report(*node).and_then(|found| found.addresses.as_ref()) else { continue };
            for report in reports.iter().filter(|report| report.is_program_failing) {
                failing.insert((report.address.as_str(), report.name.as_str()), *node);
            }
        }
        for address in addresses.iter_mut().filter(|address| address.state == Condition::Ok) {
            let Some(node) = failing.get(&(address.url.as_str(), address.name.as_str())).copied() else { continue };
            address.state = Condition::Degraded;
            address.why = format!("its check passes, but requests fail for clients of {}", self.answers.name(node));
        }
    }

    fn report(&self, definition: &Definition<'_>) -> Option<&AddressReport> {
        let url = definition.address.url();
        let reports = self.answers.report(definition.node)?.addresses.as_ref()?;
        reports.iter().find(|report| {
            report.address == url && report.name == definition.name && report.is_link == definition.is_link
        })
    }

    /// Builds the row for an address that is moving from a link to a workload. It shows whichever of the two currently
    /// receives the requests.
    fn moving(&self, link: &Definition<'_>, workload: &Definition<'_>) -> Address {
        let next = self.row(workload);
        let (mut row, note) = if self.report(workload).is_some_and(|report| !report.is_moving) {
            (next, format!("it moved from link {}, which no longer needs it", link.name))
        } else {
            (self.row(link), format!("it will move to workload {} once that is online ({})", next.name, next.why))
        };
        row.why = if row.why.is_empty() { note } else { format!("{}; {note}", row.why) };
        row
    }

    fn row(&self, definition: &Definition<'_>) -> Address {
        let node = self.answers.name(definition.node);
        let host = definition.address.host.as_deref().unwrap_or("*");
        let status =
            self.certificates.into_iter().flatten().find(|status| definition.address.is_secure && status.name == host);
        let certificate = status.and_then(|status| status.nodes.iter().find(|shown| shown.node == node));
        let (state, why) = match (self.answers.gap(definition.node), self.answers.report(definition.node)) {
            (None, Some(report)) => report.fault(self.report(definition)),
            (Some(gap), _) if !self.answers.by_node.contains_key(&definition.node) => Some((Condition::Pending, gap)),
            (gap, _) => Some((Condition::Unknown, gap.unwrap_or_default())),
        }
        .or_else(|| self.certificate_fault(status, certificate).filter(|_| definition.address.is_secure))
        .unwrap_or((Condition::Ok, String::new()));
        Address {
            url: definition.address.url(),
            node,
            kind: if definition.is_link { "link" } else { "workload" }.to_owned(),
            name: definition.name.to_owned(),
            service: if definition.address.backend.service.is_empty() {
                None
            } else {
                Some(definition.address.backend.service.clone())
            },
            port: definition.address.backend.port,
            state,
            redirect: definition.address.redirect.as_ref().map(ToString::to_string),
            hsts: definition.address.hsts.map(Hsts::header),
            certificate: certificate.cloned(),
            why: cleaned(&why, 2 * REASON_BYTES_MAX),
        }
    }

    fn certificate_fault(
        &self,
        status: Option<&CertificateStatus>,
        shown: Option<&NodeCertificate>,
    ) -> Option<(Condition, String)> {
        let Some(NodeCertificate { source: Some(source), expires, .. }) = shown else {
            let state = if self.certificates.is_some() { Condition::Pending } else { Condition::Unknown };
            return Some((state, "it responds, but its certificate has not been reported".to_owned()));
        };
        let problem = status.and_then(|status| status.problem.clone());
        if matches!(source, Source::Missing | Source::NoListener) || expires.is_some_and(|end| end <= self.now) {
            return Some((Condition::Failing, problem.unwrap_or_else(|| "it has no valid certificate yet".to_owned())));
        }
        Some((Condition::Degraded, problem?))
    }
}
