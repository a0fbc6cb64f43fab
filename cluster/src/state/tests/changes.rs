//! Tests of which nodes' snapshots each log entry affects.

use super::*;
use crate::state::changes::Changes;

#[test]
fn entry_lists_every_node_whose_snapshot_it_changes() {
    const ALL: &[u64] = &[1, 2, 3, 4, 5];
    let mut fleet = Fleet::new();
    let mut changes = Changes::unknown_until(fleet.state.version);
    let note = Action::AuditNote { who: name("ann"), what: "a restart".to_owned(), reason: "it hung".to_owned() };
    // Hours since the start, the action, the affected nodes, and whether it renews the leases.
    let entries: [(u64, Action, &[u64], bool); 11] = [
        (0, create(9, &[Role::Node]), &[], false),
        (0, Action::TokenRevoke { token: TokenId(9) }, &[], false),
        (0, note, &[], false),
        (0, link("db", spec(&[(3, "127.0.0.1:5432")], 4)), &[1, 2, 3, 4], false),
        (0, link("db", spec(&[(3, "127.0.0.1:5432")], 4)), &[], false),
        (0, link("web", spec(&[(3, "127.0.0.1:80")], 1)), &[1, 2, 3], false),
        (0, Action::PolicyLeaseRenew, &[], true),
        (0, Action::LinkRemove { link: LinkId(2) }, ALL, false),
        (7, Action::PolicyLeaseRenew, ALL, true),
        (1_000, Action::PolicyLeaseRenew, ALL, true),
        (1_000, Action::SettingSet { setting: Setting::PolicyLeaseHours(48) }, ALL, true),
    ];
    for (hours, action, concerned, renews) in entries {
        let before = fleet.state.clone();
        let what = format!("{action:?} after {hours} h");
        fleet.index += 1;
        let command = Command { at: WallTime(START + hours * HOUR), proposer: FIRST, expected: None, action };
        assert_eq!(changes.apply(&mut fleet.state, fleet.index, command).refusal(), None, "{what}");
        for node in ALL {
            let last = changes.of(&fleet.state, NodeId(*node));
            let is_named = last.content.0 == fleet.index;
            assert_eq!((is_named, last.lease.0 == fleet.index), (concerned.contains(node), renews), "{node}: {what}");
            let content = |state: &ClusterState| state.snapshot_for(NodeId(*node), &mut unsigned(&mut Vec::new()));
            assert!(is_named || content(&before) == content(&fleet.state), "{node} missed {what}");
        }
    }
}
