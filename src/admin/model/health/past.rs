//! Limits how much history the Health page contains.

use std::collections::BTreeMap;

use postroad_actors::health::status::Moment;
pub use postroad_api::page::health::Stretch;

/// The maximum number of opinions across the page's history. The page travels between control nodes as one message of
/// up to 8 MiB, and each opinion takes about 25 bytes. Only a cluster with hundreds of faults for two hours exceeds
/// this.
const OPINIONS_MAX: usize = 200_000;

/// Keeps the newest history entries that fit on a page.
#[must_use]
pub fn bounded(mut past: Vec<Moment>) -> Vec<Moment> {
    let mut opinions = 0;
    let fits = |moment: &&Moment| {
        opinions += moment.opinions.values().map(BTreeMap::len).sum::<usize>();
        opinions <= OPINIONS_MAX
    };
    let kept = past.iter().rev().take_while(fits).count();
    past.drain(..past.len() - kept);
    past
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use postroad_actors::health::status::ServerState;
    use postroad_cluster::vote::Opinion;
    use postroad_core::time::WallTime;

    use super::*;
    use crate::model::health::{
        Mesh,
        samples::{NOW, faulty},
    };

    #[test]
    fn history_reconstructs_page_at_earlier_time() {
        let mesh = faulty(12, 3);
        let cases = [
            (119, ServerState::Ok, None),
            (65, ServerState::Unreachable, Some("11 of 11 independent probers do not reach it")),
            (50, ServerState::Ok, None),
            (41, ServerState::Marked, Some("not reached by fra-1")),
        ];
        for (minutes, state, evidence) in cases {
            let at = NOW.before(Duration::from_mins(minutes));
            let then = mesh.at(mesh.moment(at).unwrap());
            let worst = &then.servers[0];
            assert_eq!((worst.state, worst.evidence.as_deref()), (state, evidence), "{minutes} min ago");
            assert!(then.now <= at && then.events.iter().all(|event| event.at <= at));
            assert_eq!(then.servers.len(), 12);
        }
        // The last history entry matches the current problems.
        let last = mesh.at(mesh.moment(NOW).unwrap());
        let hidden = |mesh: &Mesh| -> Vec<String> {
            mesh.servers
                .iter()
                .filter(|server| server.state < ServerState::Marked)
                .map(|server| server.name.clone())
                .collect()
        };
        assert_eq!(hidden(&last), hidden(&mesh));
        assert_eq!(mesh.moment(WallTime(0)), mesh.past.first());
    }

    #[test]
    fn removed_servers_still_appear_in_history() {
        let mut mesh = faulty(12, 3);
        mesh.servers.retain(|server| server.name != "fra-2");
        let then = mesh.at(mesh.moment(NOW).unwrap());
        let gone = then.servers.iter().find(|server| server.name == "fra-2").unwrap();
        assert_eq!((gone.state, gone.probers.len()), (ServerState::Unreachable, 11));
    }

    #[test]
    fn consecutive_entries_with_same_fault_are_merged() {
        let mesh = faulty(12, 3);
        let stretches = mesh.stretches();
        assert_eq!(stretches.len(), 6, "expected healthy, outage, healthy, broken pair, healthy, now");
        assert!(stretches.windows(2).all(|pair| pair[0].to == pair[1].from), "{stretches:?}");
        assert_eq!(stretches.last().unwrap().to, NOW);
        assert_eq!(stretches[1].describe(), "sgp-4 received no new connections");
        assert_eq!(stretches[3].describe(), "one prober could not reach one server");
    }

    #[test]
    fn oversized_history_drops_oldest_entries() {
        let opinions: BTreeMap<_, _> = (0..1_000).map(|prober| (format!("n{prober}"), Opinion::Missed)).collect();
        let snapshot = |at| Moment {
            at: WallTime(at),
            opinions: BTreeMap::from([("a".to_owned(), opinions.clone())]),
            verdicts: BTreeMap::new(),
        };
        let past = bounded((0..240).map(snapshot).collect());
        assert_eq!((past.len(), past[0].at), (200, WallTime(40)));
        assert_eq!(bounded(Vec::new()), []);
    }
}
