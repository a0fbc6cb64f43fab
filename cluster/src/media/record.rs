//! The media records in the cluster state: the version history of the table and of the agent's findings. A version is
//! the index of its Raft log entry, so it is unique even across leader changes (CA-8).

use std::collections::BTreeMap;

use postroad_core::{codec::Message, collect::Collect, time::WallTime};
use serde::{Deserialize, Serialize};

use super::{
    limits::{FINDINGS_KEPT, TABLES_KEPT},
    placement::Findings,
    table::Table,
    view::{self, BalancerView, Timestamp},
};
use crate::{
    capability::{Applied, ClusterInfo, Entry},
    id::{Name, NodeId, Version},
    limits::REASON_BYTES_MAX,
    printable::{cleaned, printable, some},
    refusal::{Refusal, code},
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MediaRecords {
    /// The most recent tables, by the version that published each.
    pub tables: BTreeMap<Version, Table>,
    /// The most recent versions, oldest first.
    pub history: Vec<Published>,
    /// For each balancer, the timestamp of the last report that the agent confirmed.
    pub confirmed: BTreeMap<Name, Timestamp>,
}

impl Message for MediaRecords {
    const NAME: &'static str = "records of media";
}

/// A version whose content differs from the previous version (CA-6).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Published {
    pub version: Version,
    /// When it was published.
    pub at: WallTime,
    /// The version of its table. It equals `version` if an operator published this version.
    pub table: Version,
    /// Health and loads.
    pub findings: Findings,
    /// Why this version was created.
    pub reason: String,
    /// The last balancer to receive it, once all of them have it.
    pub slowest: Option<Arrival>,
}

/// How long a version took to reach a balancer, including the time for the balancer's report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrival {
    pub balancer: Name,
    /// The duration in milliseconds.
    pub after_ms: u64,
}

/// A change to the media records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MediaAction {
    /// An operator publishes a table.
    Publish { table: Box<Table>, reason: String },
    /// An operator publishes the table of an earlier version again (CA-3).
    Restore { version: Version, reason: String },
    /// The agent confirms its current findings.
    Confirm(Box<Confirmation>),
}

/// The agent's current findings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    /// The version that the findings are based on. The confirmation is ignored if there is a newer version.
    pub based_on: Version,
    /// Health and loads.
    pub findings: Findings,
    /// For each balancer, the timestamp of the report that the findings are based on.
    pub reports: BTreeMap<Name, Timestamp>,
    /// Versions that have reached all balancers.
    pub arrived: BTreeMap<Version, Arrival>,
}

/// The nodes that a table names as balancers.
pub(super) fn balancer_nodes(table: &Table, cluster: &dyn ClusterInfo) -> BTreeMap<NodeId, Name> {
    let named = |node| cluster.node_name(node).filter(|name| table.balancers.contains(name)).cloned();
    cluster.domains().into_iter().filter_map(|(node, _)| Some((node, named(node)?))).collect_map()
}

impl MediaRecords {
    /// The newest version with its table.
    #[must_use]
    pub fn current(&self) -> Option<(&Published, &Table)> {
        self.history.last().and_then(|published| self.with_table(published))
    }

    /// A version with its table.
    ///
    /// # Errors
    /// Returns `MEDIA_VERSION_UNKNOWN` if the version was never published or is no longer kept.
    pub fn get(&self, version: Version) -> Result<(&Published, &Table), Refusal> {
        let published = self.history.iter().find(|published| published.version == version);
        published.and_then(|published| self.with_table(published)).ok_or_else(|| {
            let message = format!("{version} is not a version of the media table, or is no longer kept");
            Refusal::new(code::MEDIA_VERSION_UNKNOWN, message, "List the available versions: postroad media history")
        })
    }

    fn with_table<'a>(&'a self, published: &'a Published) -> Option<(&'a Published, &'a Table)> {
        Some((published, self.tables.get(&published.table)?))
    }

    pub(super) fn view(&self, balancer: &Name) -> Option<BalancerView> {
        let (published, table) = self.current().filter(|(_, table)| table.balancers.contains(balancer))?;
        Some(BalancerView {
            version: published.version,
            table: table.clone(),
            findings: published.findings.clone(),
            confirmed: self.confirmed.get(balancer).copied(),
        })
    }

    pub(super) fn publish(
        &mut self,
        entry: Entry,
        table: Table,
        reason: &str,
        cluster: &dyn ClusterInfo,
    ) -> Result<Applied, Refusal> {
        check_reason(reason)?;
        check_table(&table, cluster)?;
        Ok(self.set_table(entry, table, format!("published: {reason}")))
    }

    pub(super) fn restore(
        &mut self,
        entry: Entry,
        version: Version,
        reason: &str,
        cluster: &dyn ClusterInfo,
    ) -> Result<Applied, Refusal> {
        check_reason(reason)?;
        let table = self.get(version)?.1.clone();
        check_table(&table, cluster)?;
        Ok(self.set_table(entry, table, format!("restored from {version}: {reason}")))
    }

    /// Publishes a table. The findings about unchanged relays are kept, so that restoring an old table does not revive
    /// a dead relay.
    fn set_table(&mut self, entry: Entry, table: Table, reason: String) -> Applied {
        let mut findings = Findings::default();
        if let Some((published, before)) = self.current() {
            if *before == table {
                return Applied::Unchanged;
            }
            findings.clone_from(&published.findings);
            findings.health.retain(|relay, _| table.shares_relay(before, relay));
            findings.lost_by.retain(|relay, _| table.shares_relay(before, relay));
            findings
                .overflow
                .retain(|_, relay| table.relays.contains_key(relay) && table.hash_fields == before.hash_fields);
        }
        self.confirmed.retain(|balancer, _| table.balancers.contains(balancer));
        self.tables.insert(entry.version, table);
        let audit = format!("media table {reason}");
        self.append(entry, entry.version, findings, reason);
        Applied::audited(audit)
    }

    pub(super) fn confirm(&mut self, entry: Entry, confirmation: Confirmation) -> Applied {
        let Confirmation { based_on, findings, mut reports, mut arrived } = confirmation;
        let Some((current, table)) = self.current() else { return Applied::Unchanged };
        if current.version != based_on || view::check(table, &findings).is_err() {
            return Applied::Unchanged;
        }
        reports.retain(|balancer, _| table.balancers.contains(balancer));
        let reason = (findings != current.findings).then(|| describe(table, &current.findings, &findings));
        // Audit only health changes. Changes that a single balancer can cause must not flood the audit log.
        let table = current.table;
        let is_audited = findings.health != current.findings.health;
        self.confirmed.extend(reports);
        for published in self.history.iter_mut().filter(|published| published.slowest.is_none()) {
            published.slowest = arrived.remove(&published.version);
        }
        let Some(reason) = reason else { return Applied::Changed { audit: None } };
        let audit = format!("media: {reason}");
        self.append(entry, table, findings, reason);
        if is_audited { Applied::Found { audit } } else { Applied::Changed { audit: None } }
    }

    fn append(&mut self, entry: Entry, table: Version, findings: Findings, reason: String) {
        self.history.push(Published { version: entry.version, at: entry.at, table, findings, reason, slowest: None });
        if self.tables.len() > TABLES_KEPT {
            self.tables.pop_first();
        }
        let mut by_agent = self.history.iter().rev().filter(|published| published.version != published.table);
        let surplus = by_agent.nth(FINDINGS_KEPT).map(|published| published.version);
        self.history
            .retain(|published| self.tables.contains_key(&published.table) && Some(published.version) != surplus);
    }
}

fn check_reason(reason: &str) -> Result<(), Refusal> {
    if !reason.trim().is_empty() && reason.len() <= REASON_BYTES_MAX && printable(reason) == reason {
        return Ok(());
    }
    let message = format!("the reason must be a single line of 1 to {REASON_BYTES_MAX} bytes");
    Err(Refusal::new(code::TEXT_INVALID, message, "Briefly describe why the table is changing"))
}

fn check_table(table: &Table, cluster: &dyn ClusterInfo) -> Result<(), Refusal> {
    if let Some(error) = table.errors().first() {
        let hint = "List all errors with their line numbers: postroad balancer check FILE";
        return Err(Refusal::new(code::BALANCER_INVALID, format!("the media table is invalid: {error}"), hint));
    }
    let nodes = balancer_nodes(table, cluster);
    let Some(unknown) = table.balancers.iter().find(|name| !nodes.values().any(|node| node == *name)) else {
        return Ok(());
    };
    let message = format!("the table's balancer {unknown} is not a node of the cluster");
    Err(Refusal::new(code::NODE_UNKNOWN, message, "List the nodes: postroad node list"))
}

/// Describes the changes in human-readable form.
fn describe(table: &Table, before: &Findings, after: &Findings) -> String {
    let differs = |relay: &&Name| {
        before.health.get(relay) != after.health.get(relay) || before.lost_by.get(relay) != after.lost_by.get(relay)
    };
    let relays =
        table.relays.keys().filter(differs).map(|relay| match (after.health.get(relay), after.lost_by.get(relay)) {
            (Some(health), _) => format!("media relay {relay} is {} ({})", health.state, health.reason),
            (None, Some(by)) => format!("media relay {relay} is up, but not for {}", some(by.iter().map(Name::as_str))),
            (None, None) => format!("media relay {relay} is up"),
        });
    let moved = after.overflow.iter().filter(|(key, relay)| before.overflow.get(key) != Some(relay)).count();
    let overflow = (before.overflow != after.overflow)
        .then(|| format!("namespaces moved by the bound on load: {moved} more, {} in all", after.overflow.len()));
    cleaned(&relays.chain(overflow).collect::<Vec<_>>().join("; "), 2 * REASON_BYTES_MAX)
}
