//! Tests how media versions are recorded in the cluster state.

use super::*;
use crate::{
    media::{
        limits::{FINDINGS_KEPT, TABLES_KEPT},
        record::Confirmation,
    },
    refusal::code,
};

impl Cluster {
    fn confirm(&mut self, based_on: Version, findings: Findings) -> Applied {
        let reports = [1, 5].map(|number| (balancer(number), timestamp(self.state.version.0))).into();
        let confirmation = Confirmation { based_on, findings, reports, arrived: [].into() };
        self.apply(MediaAction::Confirm(Box::new(confirmation))).unwrap()
    }

    fn restore(&mut self, version: u64, reason: &str) -> Result<Applied, Refusal> {
        self.apply(MediaAction::Restore { version: Version(version), reason: reason.to_owned() })
    }
}

// CA-1 is covered by three tests: the content (here); only the leader; the signature.
#[test]
fn only_balancers_see_the_table_and_health() {
    let mut cluster = Cluster::new(table(3));
    cluster.confirm(Version(1), findings("uxu"));
    let view = |node| Media::view(&cluster.records, NodeId(node), &cluster.state).balancer;
    let seen = *view(1).unwrap();
    assert_eq!((seen.version, seen.table, seen.findings), (Version(2), table(3), findings("uxu")));
    assert_eq!((seen.confirmed, view(2).unwrap().confirmed, view(5)), (Some(timestamp(1)), None, None));
    let can_remove = |node| Media::check_removal(&cluster.records, NodeId(node), &balancer(node)).is_ok();
    assert_eq!([1, 5].map(can_remove), [false, true]);
}

#[test]
fn invalid_or_outdated_updates_change_nothing() {
    let mut cluster = Cluster::new(table(3));
    for (result, code) in [
        (cluster.publish(table(0)), code::BALANCER_INVALID),
        (cluster.publish(Table { balancers: [balancer(9)].into(), ..table(3) }), code::NODE_UNKNOWN),
        (cluster.restore(2, "a test"), code::MEDIA_VERSION_UNKNOWN),
        (cluster.restore(1, " "), code::TEXT_INVALID),
        (cluster.restore(1, "two\nlines"), code::TEXT_INVALID),
    ] {
        assert_eq!(result.unwrap_err().code, code);
    }
    assert_eq!(cluster.confirm(Version(1), findings("uuux")), Applied::Unchanged);
    cluster.publish(table(4)).unwrap();
    assert_eq!(cluster.confirm(Version(1), findings("uuux")), Applied::Unchanged);
}

// `a` is the same server in both tables, `b` is a different server, and `d` is removed.
#[test]
fn rollback_creates_an_audited_version_and_keeps_dead_relays_down() {
    let mut cluster = Cluster::new(table(3));
    let mut second = table(4);
    spec(&mut second, "b").address = "other.example:443".into();
    cluster.publish(second).unwrap();
    cluster.confirm(Version(2), Findings { overflow: [(namespace(FINAL), name("d"))].into(), ..findings("xxux") });
    let audit = format!("media table restored from {}: a typo", Version(1));
    assert_eq!(cluster.restore(1, "a typo"), Ok(Applied::audited(audit)));
    let (published, restored) = cluster.records.current().unwrap();
    assert_eq!((published.version, restored, &published.findings), (Version(4), &table(3), &findings("xuu")));
}

// CA-8
#[test]
fn equal_content_resets_only_the_age() {
    let mut cluster = Cluster::new(table(3));
    let before = cluster.records.clone();
    assert_eq!(cluster.publish(table(3)), Ok(Applied::Unchanged));
    assert_eq!(cluster.restore(1, "again"), Ok(Applied::Unchanged));
    assert_eq!(cluster.confirm(Version(1), findings("")), Applied::Changed { audit: None });
    assert_eq!(cluster.records, MediaRecords { confirmed: [(balancer(1), timestamp(3))].into(), ..before });
}

#[test]
fn history_is_bounded_and_findings_do_not_evict_tables() {
    let mut cluster = Cluster::new(table(1));
    for count in 2..=TABLES_KEPT {
        cluster.publish(table(count)).unwrap();
    }
    for states in ["x", "u"].repeat(FINDINGS_KEPT) {
        cluster.confirm(cluster.version(), findings(states));
    }
    cluster.restore(1, "the oldest").unwrap();
    let records = &cluster.records;
    assert_eq!((records.tables.len(), records.history.len()), (TABLES_KEPT, TABLES_KEPT + FINDINGS_KEPT));
    assert_eq!([1, 2].map(|version| records.get(Version(version)).is_ok()), [false, true]);
}
