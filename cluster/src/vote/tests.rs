//! Tests of the voting rules, both case by case and exhaustively over all opinion patterns of four servers.

use super::*;

const PERIOD: Duration = Duration::from_secs(30);

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A mesh in which each server has its own failure domain and probes all others.
struct Mesh {
    probers: Vec<Ballot>,
    subjects: Vec<Subject>,
}

impl Mesh {
    fn new(zones: &[usize]) -> Self {
        let opinions = |own| (0..zones.len()).filter(move |other| *other != own).map(|other| (other, Opinion::Reached));
        let prober = |(index, zone): (usize, &usize)| Ballot {
            domain: Some(index),
            zone: Some(*zone),
            opinions: opinions(index).collect(),
            ..Ballot::default()
        };
        let subject = |(index, zone): (usize, &usize)| Subject {
            related: [index].into(),
            zone: Some(*zone),
            ..Subject::default()
        };
        Self {
            probers: zones.iter().enumerate().map(prober).collect(),
            subjects: zones.iter().enumerate().map(subject).collect(),
        }
    }

    fn set_opinion(&mut self, from: &[usize], about: &[usize], new_opinion: Opinion) {
        for prober in from {
            let Some(prober) = self.probers.get_mut(*prober) else { break };
            for (subject, opinion) in &mut prober.opinions {
                if about.contains(subject) {
                    *opinion = new_opinion;
                }
            }
        }
    }

    fn silence(&mut self, gone: &[usize]) {
        for prober in gone {
            self.probers[*prober].opinions.clear();
        }
    }

    fn judge(&self) -> Judgement {
        judge(&self.probers, &self.subjects, &Rules::every(PERIOD))
    }

    fn hidden(&self) -> Vec<usize> {
        let findings = self.judge().findings.into_iter().enumerate();
        findings.filter(|(_, finding)| finding.verdict.is_some()).map(|(index, _)| index).collect()
    }
}

const ALL: [usize; 12] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11];

#[test]
fn only_consecutive_probe_failures_count_as_a_miss() {
    let rules = Rules::every(PERIOD);
    let probes = |list: &[(bool, u64)]| -> Vec<Probe> {
        list.iter().map(|(answered, age)| Probe { answered: *answered, age: seconds(*age) }).collect()
    };
    for (list, times_hidden, expected) in [
        (vec![(true, 60), (true, 30), (true, 1)], 0, Some(Opinion::Reached)),
        // One failure is ignored. Three consecutive failures over 45 s make a claim.
        (vec![(true, 40), (true, 10), (false, 1)], 0, Some(Opinion::ReachedAgain)),
        (vec![(true, 40), (false, 16), (false, 1)], 0, Some(Opinion::Unsure)),
        (vec![(false, 46), (false, 31), (false, 16)], 0, Some(Opinion::Missed)),
        (vec![(false, 44), (false, 29), (false, 14)], 0, Some(Opinion::Unsure)),
        // Failures that arrive together are not a run, regardless of the sender's clock. Without recent probes, there
        // is no opinion.
        (vec![(false, 3); 10], 0, Some(Opinion::Unsure)),
        (vec![(false, 160), (false, 145), (false, 130)], 0, None),
        // Two successes clear a claim, or four if the server was hidden twice.
        (vec![(false, 90), (false, 60), (false, 45), (true, 15)], 1, Some(Opinion::Missed)),
        (vec![(false, 90), (false, 60), (false, 45), (true, 30), (true, 1)], 1, Some(Opinion::ReachedAgain)),
        (vec![(false, 90), (false, 60), (false, 45), (true, 30), (true, 1)], 2, Some(Opinion::Missed)),
    ] {
        assert_eq!(opinion(&probes(&list), times_hidden, &rules), expected, "{list:?}");
    }
    assert!(is_lossy([true, false, false, true, false, false]) && !is_lossy([true, false, false, false]));
    assert!(!is_lossy([true, false, false, false, false, false, true, true]), "a past outage is not packet loss");
}

// MH-11: one opinion does not make a verdict. Neither do the last two, unless those probers reach each other.
#[test]
fn only_a_quorum_of_independent_probers_hides_a_server() {
    let mut mesh = Mesh::new(&[0; 5]);
    mesh.set_opinion(&[0], &[4], Opinion::Missed);
    assert_eq!(
        (mesh.hidden(), &mesh.judge().findings[4].unseen_by),
        (vec![], &vec![0]),
        "the server should be marked, not hidden"
    );
    mesh.set_opinion(&[1, 2, 3], &[4], Opinion::Missed);
    mesh.silence(&[4]);
    assert_eq!(mesh.hidden(), [4]);
    mesh.silence(&[2, 3]);
    assert_eq!(mesh.hidden(), [] as [usize; 0], "two probers are not a quorum");

    // Probers behind one uplink share one vote, and probers without a complete failure domain have none.
    for domain in [Some(0), None] {
        let mut mesh = Mesh::new(&[0; 5]);
        mesh.set_opinion(&ALL, &[4], Opinion::Missed);
        mesh.probers[..4].iter_mut().for_each(|prober| prober.domain = domain);
        assert_eq!(mesh.hidden(), [] as [usize; 0]);
    }
}

// A compromised prober has one vote, whatever failure domain it claims.
#[test]
fn prober_cannot_cancel_another_vote_by_claiming_its_failure_domain() {
    for (domain, links_domains) in [(3, false), (0, false), (1, false), (3, true)] {
        let mut mesh = Mesh::new(&[0; 5]);
        mesh.set_opinion(&[0, 1, 2], &[4], Opinion::Missed);
        mesh.silence(&[4]);
        mesh.probers[3].domain = Some(domain);
        mesh.probers[3].links_domains = links_domains;
        assert_eq!(mesh.hidden(), [4], "a false success must not cancel other votes");

        let mut mesh = Mesh::new(&[0; 5]);
        mesh.set_opinion(&[2, 3], &[4], Opinion::Missed);
        mesh.probers[3].domain = Some(domain);
        mesh.probers[3].links_domains = links_domains;
        assert_eq!(mesh.hidden(), [] as [usize; 0], "a false accusation plus a broken path is not a quorum");
    }
}

// MH-16, with `only_a_quorum_of_independent_probers_hides_a_server`, `only_consecutive_probe_failures_count_as_a_miss`
// and `wall_clock_skew_does_not_affect_verdicts`.
#[test]
fn the_last_two_probers_decide_if_they_reach_each_other() {
    type Case = (&'static str, fn(&mut Mesh), bool);
    let cases: [Case; 9] = [
        ("the probers have a session", |_| {}, true),
        ("no evidence that the probers reach each other", |mesh| mesh.probers[0].sessions.clear(), false),
        ("probes fail while the session is up", |mesh| mesh.probers[1].hosts = [(0, false)].into(), false),
        ("one prober is unsure", |mesh| mesh.set_opinion(&[1], &[3], Opinion::Unsure), false),
        ("one prober is unresponsive", |mesh| mesh.silence(&[1]), false),
        ("one prober is late", |mesh| mesh.probers[1].is_late = true, false),
        ("the probers share a domain", |mesh| mesh.probers[1].domain = Some(0), false),
        ("one prober shares the server's domain", |mesh| mesh.probers[1].domain = Some(3), false),
        ("a third prober is live", |mesh| mesh.probers[2].opinions = vec![(3, Opinion::Unsure)], false),
    ];
    for (what, change, is_hidden) in cases {
        let mut mesh = Mesh::new(&[0, 1, 2, 3]);
        mesh.set_opinion(&[0, 1], &[3], Opinion::Missed);
        mesh.silence(&[2, 3]);
        mesh.probers[0].sessions.insert(1);
        change(&mut mesh);
        assert_eq!(mesh.hidden() == [3], is_hidden, "{what}");
        for raised in [Rules { quorum: 4, ..Rules::default() }, Rules { zone_quorum: 3, ..Rules::default() }] {
            assert_eq!(judge(&mesh.probers, &mesh.subjects, &raised).findings[3].verdict, None, "{what}");
        }
    }
}

// Each survivor misses half of its neighbors, and they agree.
#[test]
fn all_servers_of_a_dead_site_are_hidden() {
    let mut mesh = Mesh::new(&[0, 0, 0, 0, 0, 1, 1, 1, 1, 1]);
    mesh.set_opinion(&ALL, &[0, 1, 2, 3, 4], Opinion::Missed);
    mesh.silence(&[0, 1, 2, 3, 4]);
    assert_eq!(mesh.hidden(), [0, 1, 2, 3, 4]);
    assert_eq!(mesh.judge().discarded, []);
}

// They count as one vote, and their claims about other servers are contradicted.
#[test]
fn probers_behind_a_dead_uplink_cannot_hide_other_servers() {
    let mut mesh = Mesh::new(&[0, 0, 1, 1, 2, 2]);
    for at in 0..3 {
        mesh.probers[at].domain = Some(0);
        mesh.subjects[at].related = [0].into();
    }
    mesh.set_opinion(&[0, 1, 2], &[3, 4, 5], Opinion::Missed);
    mesh.set_opinion(&[3, 4, 5], &[0, 1, 2], Opinion::Missed);
    assert_eq!(mesh.hidden(), [0, 1, 2]);
}

// A prober that reaches no server, or whose probes were late, hides no server. MH-12, with
// `all_servers_of_a_dead_site_are_hidden`, `prober_that_loses_most_probes_marks_no_servers` and
// `paused_prober_reports_that_it_is_late`.
#[test]
fn votes_of_a_faulty_prober_are_discarded() {
    let mut mesh = Mesh::new(&[0, 0, 0, 1, 1, 1]);
    mesh.set_opinion(&[0], &ALL, Opinion::Missed);
    mesh.set_opinion(&[1], &[2], Opinion::Missed);
    assert_eq!(mesh.hidden(), [] as [usize; 0], "two votes from one zone are not a quorum");
    assert_eq!(mesh.judge().discarded, [(0, Doubt::Contradicted { missed: 4, reached: 0 })]);
    assert_eq!(mesh.judge().findings[2].unseen_by, [0, 1]);
    mesh.probers[0].is_late = true;
    assert_eq!(mesh.judge().discarded, [(0, Doubt::Late)]);
}

// MH-13: one zone that cannot reach a server is enough, even if all other zones can.
#[test]
fn reports_the_zone_that_blocks_a_server() {
    let mut mesh = Mesh::new(&[0, 0, 0, 0, 1, 1, 1, 1, 2, 2, 2, 2]);
    mesh.set_opinion(&[0, 1, 2, 3], &[5], Opinion::Missed);
    let finding = &mesh.judge().findings[5];
    assert_eq!(finding.verdict, Some(Verdict::Unreachable));
    assert_eq!(finding.accusers, [(Group::Zone(0), Count { voices: 4, missing: 4, reaching: 0, steady: 0 })]);
    assert_eq!(mesh.hidden(), [5]);
}

// MH-22: a lack of reports neither hides nor restores a server. A successful probe from the accusing group restores it.
#[test]
fn a_verdict_lasts_until_its_accusers_reach_the_server() {
    let mut mesh = Mesh::new(&[0, 0, 0, 1, 1, 1]);
    mesh.silence(&ALL[..6]);
    mesh.subjects[1] = Subject {
        verdict: Some(Verdict::Unreachable),
        accusers: vec![Group::Zone(1)],
        silent_for: Some(seconds(600)),
        ..mesh.subjects[1].clone()
    };
    assert_eq!((mesh.hidden(), mesh.judge().findings[1].no_data), (vec![1], true));
    mesh.probers[0].opinions = vec![(1, Opinion::Reached)];
    assert_eq!(mesh.hidden(), [1], "a success from another zone must not clear the verdict");
    mesh.probers[3].opinions = vec![(1, Opinion::ReachedAgain)];
    assert_eq!(mesh.hidden(), [] as [usize; 0]);

    let reports = |is_healthy| Subject { is_healthy, silent_for: Some(seconds(600)), ..Subject::default() };
    let judged = judge(&[], &[reports(Some(false)), reports(Some(true)), reports(None)], &Rules::every(PERIOD));
    let verdicts: Vec<_> = judged.findings.iter().map(|finding| finding.verdict).collect();
    assert_eq!(verdicts, [Some(Verdict::Unavailable), None, None]);
}

// One checker is enough to block a server, two that disagree block nothing, and a checker that reaches too few servers
// is suspended.
#[test]
fn server_is_blocked_if_a_checker_cannot_reach_it() {
    let mut mesh = Mesh::new(&[0, 0, 0, 0, 0]);
    mesh.probers[0].is_checker = true;
    mesh.subjects[0].is_checker = true;
    mesh.set_opinion(&[4], &[0], Opinion::Missed);
    assert_eq!(mesh.hidden(), [] as [usize; 0], "failing to reach a checker must not hide it");
    mesh.set_opinion(&[0], &[4], Opinion::Missed);
    assert_eq!(mesh.judge().findings[4].verdict, Some(Verdict::Blocked));
    mesh.probers[1].is_checker = true;
    let finding = &mesh.judge().findings[4];
    assert_eq!((finding.verdict, finding.checkers_disagree), (None, true));
    mesh.probers[1].is_checker = false;
    mesh.set_opinion(&[0], &[3, 2], Opinion::Missed);
    assert_eq!(mesh.hidden(), [] as [usize; 0]);
    assert!(mesh.judge().discarded.contains(&(0, Doubt::CheckerMissesHalf)));
}

#[test]
fn block_is_lifted_if_the_checker_is_suspended_but_not_if_it_is_unresponsive() {
    type Case = (&'static str, fn(&mut Mesh), bool);
    let cases: [Case; 6] = [
        ("it is silent", |mesh| mesh.silence(&[0]), true),
        ("the checker is unsure, as after an election", |mesh| mesh.set_opinion(&[0], &[5], Opinion::Unsure), true),
        ("the checker misses half of all servers", |mesh| mesh.set_opinion(&[0], &ALL, Opinion::Missed), false),
        ("the checker is late", |mesh| mesh.probers[0].is_late = true, false),
        (
            "suspended while another checker is unresponsive",
            |mesh| {
                mesh.set_opinion(&[0], &ALL, Opinion::Missed);
                mesh.probers[1].is_checker = true;
                mesh.silence(&[1]);
            },
            false,
        ),
        ("no longer a checker", |mesh| mesh.probers[0].is_checker = false, false),
    ];
    for (what, change, stays) in cases {
        let mut mesh = Mesh::new(&[0; 6]);
        mesh.probers[0].is_checker = true;
        mesh.subjects[5].verdict = Some(Verdict::Blocked);
        mesh.set_opinion(&[0], &[5], Opinion::Missed);
        change(&mut mesh);
        assert_eq!(mesh.hidden() == [5], stays, "{what}");
    }
}

// The result does not depend on the order of the servers, and one prober alone never hides a server.
#[test]
fn single_prober_can_never_hide_a_server() {
    const OPINIONS: [Opinion; 2] = [Opinion::Missed, Opinion::Reached];
    for zones in [[0, 0, 0, 0], [0, 0, 1, 1], [0, 1, 2, 3]] {
        for pattern in 0_u32..1 << 12 {
            let mut mesh = Mesh::new(&zones);
            let cells = mesh.probers.iter_mut().flat_map(|prober| &mut prober.opinions);
            for (bit, (_, opinion)) in cells.enumerate() {
                *opinion = OPINIONS[(pattern >> bit & 1) as usize];
            }
            let hidden = mesh.hidden();
            for subject in &hidden {
                let missing = mesh.judge().findings[*subject].unseen_by.len();
                assert!(missing >= 2, "{pattern:b} in {zones:?} hides {subject}");
            }
            let turned = |at: usize| 3 - at;
            let mut other = Mesh { probers: mesh.probers.clone(), subjects: mesh.subjects.clone() };
            other.probers.reverse();
            other.subjects.reverse();
            for (subject, _) in other.probers.iter_mut().flat_map(|prober| &mut prober.opinions) {
                *subject = turned(*subject);
            }
            let mut same: Vec<usize> = other.hidden().into_iter().map(turned).collect();
            same.reverse();
            assert_eq!(same, hidden, "{pattern:b} in {zones:?}");
        }
    }
}
