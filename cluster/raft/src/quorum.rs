//! Pure checks that decide whether a membership change is safe, based on the leader's view of the group.

use std::collections::{BTreeMap, BTreeSet};

use postroad_cluster::{
    id::NodeId,
    limits::{CONTROL_VOTERS_MAX, RAFT_PROMOTE_LAG_MAX},
    refusal::{Refusal, code},
    state::PROMOTE_ANOTHER,
};

/// The members as the leader sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MembershipView {
    pub(crate) me: NodeId,
    pub(crate) voters: BTreeSet<NodeId>,
    pub(crate) learners: BTreeSet<NodeId>,
    /// The members that responded within the election timeout, including this member.
    pub(crate) live: BTreeSet<NodeId>,
    /// The last entry that is known to be replicated on each other member.
    pub(crate) matched: BTreeMap<NodeId, Option<u64>>,
    pub(crate) last: u64,
}

impl MembershipView {
    /// How many entries `node` is behind.
    pub(crate) fn lag(&self, node: NodeId) -> u64 {
        if node == self.me {
            return 0;
        }
        let next = self.matched.get(&node).copied().flatten().map_or(0, |index| index + 1);
        (self.last + 1).saturating_sub(next)
    }

    /// Whether every member is responding.
    pub(crate) fn all_respond(&self) -> bool {
        self.voters.union(&self.learners).all(|node| self.live.contains(node))
    }

    /// Checks that `node`, a voter or a learner, can be removed.
    pub(crate) fn check_removal(&self, node: NodeId) -> Result<(), Refusal> {
        if !self.voters.contains(&node) {
            return if self.learners.contains(&node) { Ok(()) } else { Err(not_a_member(node)) };
        }
        let rest: BTreeSet<NodeId> = self.voters.iter().copied().filter(|voter| *voter != node).collect();
        if rest.is_empty() {
            return Err(Refusal::new(
                code::CONTROL_LAST_VOTER,
                format!("{node} is the only voting control node; the cluster would have no quorum without it"),
                PROMOTE_ANOTHER,
            ));
        }
        self.check_now()?;
        self.check_majority(
            &rest,
            "First bring the other control nodes back online, or remove one that is permanently lost",
        )
    }

    /// Checks that `node` can become a voter.
    pub(crate) fn check_promotion(&self, node: NodeId) -> Result<(), Refusal> {
        if self.voters.contains(&node) {
            return Ok(());
        }
        if !self.learners.contains(&node) {
            return Err(not_a_member(node));
        }
        if self.voters.len() >= CONTROL_VOTERS_MAX {
            return Err(Refusal::new(
                code::CONTROL_TOO_MANY_VOTERS,
                format!(
                    "there are already {} voting control nodes, and the limit is {CONTROL_VOTERS_MAX}",
                    self.voters.len()
                ),
                "Demote one first",
            ));
        }
        let lag = self.lag(node);
        if !self.live.contains(&node) || lag > RAFT_PROMOTE_LAG_MAX {
            let found =
                if self.live.contains(&node) { format!("is {lag} entries behind") } else { "is unreachable".into() };
            return Err(Refusal::new(
                code::CONTROL_LEARNER_BEHIND,
                format!("{node} {found}; as a voter, it would delay every change"),
                "Wait until `postroad control list` shows that it has caught up",
            ));
        }
        self.check_now()?;
        let mut voters = self.voters.clone();
        voters.insert(node);
        self.check_majority(
            &voters,
            "Bring the unreachable control nodes back online, or remove them, before adding another",
        )
    }

    /// Checks that the group is below its member limit.
    pub(crate) fn check_addition(&self, node: NodeId) -> Result<(), Refusal> {
        let members = self.voters.len() + self.learners.len();
        let known = self.voters.contains(&node) || self.learners.contains(&node);
        // Allowing as many learners as voters is enough to replace all voters at the same time.
        if known || members < 2 * CONTROL_VOTERS_MAX {
            return Ok(());
        }
        Err(Refusal::new(
            code::CONTROL_TOO_MANY_MEMBERS,
            format!("there are already {members} control nodes, and the limit is {}", 2 * CONTROL_VOTERS_MAX),
            "Remove one first",
        ))
    }

    /// Returns the most up-to-date live voter other than this member. Ties go to the lowest node ID.
    pub(crate) fn transfer_target(&self) -> Result<NodeId, Refusal> {
        let others = self.voters.iter().copied().filter(|voter| *voter != self.me && self.live.contains(voter));
        others.min_by_key(|voter| (self.lag(*voter), *voter)).ok_or_else(|| {
            Refusal::new(
                code::CONTROL_NO_SUCCESSOR,
                format!("{} is the leader, and no other voting control node is reachable", self.me),
                format!("If another control node is down, start it. {PROMOTE_ANOTHER}"),
            )
        })
    }

    /// Checks that the current voters have a quorum, because a change also needs a quorum of the old configuration.
    fn check_now(&self) -> Result<(), Refusal> {
        let live = self.voters.intersection(&self.live).count();
        let majority = self.voters.len() / 2 + 1;
        if live >= majority {
            return Ok(());
        }
        Err(Refusal::new(
            code::CONTROL_NO_QUORUM,
            format!(
                "the cluster has no quorum: {live} of {} voting control nodes are reachable, and {majority} are \
                 required",
                self.voters.len()
            ),
            "Bring the unreachable control nodes back online first",
        ))
    }

    fn check_majority(&self, voters: &BTreeSet<NodeId>, hint: &str) -> Result<(), Refusal> {
        let live = voters.intersection(&self.live).count();
        let majority = voters.len() / 2 + 1;
        if live >= majority {
            return Ok(());
        }
        let unresponsive: Vec<String> = voters.difference(&self.live).map(ToString::to_string).collect();
        Err(Refusal::new(
            code::QUORUM_WOULD_BE_LOST,
            format!(
                "the cluster would lose quorum: {live} of {} voting control nodes would be reachable, and {majority} \
                 are required; unreachable: {}",
                voters.len(),
                unresponsive.join(", ")
            ),
            hint,
        ))
    }
}

fn not_a_member(node: NodeId) -> Refusal {
    Refusal::new(
        code::CONTROL_NOT_A_MEMBER,
        format!("{node} is not a member of the control plane"),
        "List the members: postroad control list",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(numbers: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
        numbers.into_iter().map(NodeId).collect()
    }

    fn view(voters: u64, live: &[u64]) -> MembershipView {
        MembershipView {
            me: NodeId(1),
            voters: nodes(1..=voters),
            learners: nodes([20, 21]),
            live: nodes(live.iter().copied()),
            matched: [(2, Some(90)), (3, Some(95)), (4, Some(95)), (20, Some(95)), (21, None)]
                .map(|(node, index)| (NodeId(node), index))
                .into(),
            last: 99,
        }
    }

    fn code(result: Result<(), Refusal>) -> String {
        result.map_or_else(|refusal| refusal.code.to_string(), |()| "ok".to_owned())
    }

    #[test]
    fn voter_can_be_removed_only_if_the_rest_keep_a_live_quorum() {
        for (voters, live, node, expected) in [
            (1, &[1][..], 1, "CONTROL_LAST_VOTER"),
            (2, &[1, 2], 2, "ok"),
            (2, &[1], 2, "CONTROL_NO_QUORUM"),
            (3, &[1, 2, 3], 3, "ok"),
            (3, &[1, 2], 3, "ok"),
            (3, &[1, 2], 2, "QUORUM_WOULD_BE_LOST"),
            (4, &[1, 2, 3], 2, "ok"),
            (5, &[1, 2, 3], 2, "QUORUM_WOULD_BE_LOST"),
            (5, &[1, 2, 3], 4, "ok"),
            (5, &[1, 2], 4, "CONTROL_NO_QUORUM"),
            (3, &[1, 2, 3], 20, "ok"),
            (3, &[1, 2, 3], 99, "CONTROL_NOT_A_MEMBER"),
        ] {
            assert_eq!(code(view(voters, live).check_removal(NodeId(node))), expected, "{voters} {live:?} {node}");
        }
    }

    #[test]
    fn learner_is_promoted_only_if_caught_up_and_below_the_voter_limit() {
        for (voters, live, node, expected) in [
            (1, &[1, 20][..], 20, "ok"),
            (1, &[1, 21], 21, "CONTROL_LEARNER_BEHIND"),
            (1, &[1], 20, "CONTROL_LEARNER_BEHIND"),
            (3, &[1, 20], 20, "CONTROL_NO_QUORUM"),
            (3, &[1, 2, 20], 20, "ok"),
            (7, &[1, 2, 3, 4, 20], 20, "CONTROL_TOO_MANY_VOTERS"),
            (3, &[1, 2, 3], 2, "ok"),
            (3, &[1, 2, 3], 99, "CONTROL_NOT_A_MEMBER"),
        ] {
            assert_eq!(code(view(voters, live).check_promotion(NodeId(node))), expected, "{voters} {live:?} {node}");
        }
    }

    #[test]
    fn transfer_target_is_the_live_voter_with_the_least_lag() {
        assert_eq!(view(4, &[1, 2, 3, 4]).transfer_target(), Ok(NodeId(3)));
        assert_eq!(view(4, &[1, 2]).transfer_target(), Ok(NodeId(2)));
        assert_eq!(view(4, &[1, 20]).transfer_target().unwrap_err().code, code::CONTROL_NO_SUCCESSOR);
        assert_eq!(view(1, &[1]).transfer_target().unwrap_err().code, code::CONTROL_NO_SUCCESSOR);
    }

    #[test]
    fn members_are_bounded() {
        let mut view = view(7, &[]);
        assert_eq!(view.check_addition(NodeId(30)), Ok(()));
        view.learners = nodes(20..27);
        assert_eq!(code(view.check_addition(NodeId(30))), "CONTROL_TOO_MANY_MEMBERS");
        assert_eq!(view.check_addition(NodeId(20)), Ok(()));
    }
}
