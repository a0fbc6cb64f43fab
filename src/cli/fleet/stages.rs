//! Groups the changes of a plan into stages. A stage begins when the one before it has ended, and only new workloads
//! share one.
//!
//! A new workload frees nothing that a later change could need. So among new workloads that follow each other in the
//! plan, only their links ask for an order.

use std::collections::BTreeMap;

use postroad_api::types::WorkloadSpec;
use postroad_cluster::id::Name;

use super::changes::{Change, Work};

/// The places of the changes, stage by stage.
pub(super) fn find(changes: &[Change]) -> Vec<Vec<usize>> {
    let mut additions = Vec::new();
    for (place, change) in changes.iter().enumerate() {
        additions.push(match &change.work {
            Work::Workload(prepared) if prepared.before.is_none() && !is_first_half(changes, place) => {
                Some((&prepared.draft.name, &prepared.draft.spec))
            }
            _ => None,
        });
    }
    group(&additions)
}

/// Whether the workload of a change gets some of its links only in a later change.
pub(super) fn is_first_half(changes: &[Change], place: usize) -> bool {
    let is_second_half = |later: &Change| matches!(later.work, Work::Links(..)) && later.name == changes[place].name;
    changes[place + 1..].iter().any(is_second_half)
}

/// `additions` has the new workload of each change, and nothing for a change of another kind.
fn group(additions: &[Option<(&Name, &WorkloadSpec)>]) -> Vec<Vec<usize>> {
    let mut stages: Vec<Vec<usize>> = Vec::new();
    let mut stage_of: BTreeMap<&Name, usize> = BTreeMap::new();
    // No workload may join a stage before this one.
    let mut first_open = 0;
    for (place, addition) in additions.iter().enumerate() {
        // The command of `--before-rollout` is not tried again. It may need all that is before it, and what follows may
        // need its work.
        let Some((name, spec)) = addition.filter(|(_, spec)| spec.before_rollout.is_empty()) else {
            stages.push(vec![place]);
            first_open = stages.len();
            continue;
        };
        let after_targets = spec.links.keys().filter_map(|link| stage_of.get(link)).map(|stage| stage + 1);
        let stage = after_targets.fold(first_open, usize::max);
        if stage == stages.len() {
            stages.push(Vec::new());
        }
        stages[stage].push(place);
        stage_of.insert(name, stage);
    }
    stages
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a>b` is a new workload with a link to `b`, `a!` one with a command before its rollout, and `*` any other change.
    fn addition(word: &str) -> Option<(Name, WorkloadSpec)> {
        let mut names = word.trim_end_matches('!').split('>').map(|name| name.parse::<Name>().ok());
        let name = names.next()??;
        let links = names.map(|link| (link.unwrap(), None)).collect();
        let before_rollout = if word.ends_with('!') { vec!["migrate".to_owned()] } else { Vec::new() };
        Some((name, WorkloadSpec { links, before_rollout, ..WorkloadSpec::default() }))
    }

    #[test]
    fn only_new_workloads_that_do_not_need_each_other_share_a_stage() {
        for (plan, expected) in [
            ("", ""),
            ("a b c", "a b c"),
            ("* * a b * *", "* | * | a b | * | *"),
            ("a b * c d", "a b | * | c d"),
            ("a b>a c d>c", "a c | b>a d>c"),
            ("a b>a c>b d>a>c e", "a e | b>a | c>b | d>a>c"),
            ("a>a b>old c>old", "a>a b>old c>old"),
            ("a * b>a c", "a | * | b>a c"),
            ("a b>a * c", "a | b>a | * | c"),
            ("a b c! d! e f>c", "a b | c! | d! | e f>c"),
        ] {
            let words: Vec<&str> = plan.split_whitespace().collect();
            let owned: Vec<_> = words.iter().copied().map(addition).collect();
            let additions: Vec<_> = owned.iter().map(|new| new.as_ref().map(|new| (&new.0, &new.1))).collect();
            let shown = |stage: &Vec<usize>| stage.iter().map(|place| words[*place]).collect::<Vec<_>>().join(" ");
            assert_eq!(group(&additions).iter().map(shown).collect::<Vec<_>>().join(" | "), expected, "{plan}");
        }
    }
}
