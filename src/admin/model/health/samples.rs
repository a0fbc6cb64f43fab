//! Sample clusters for tests and screenshots. The faults are placed explicitly, and the real voting code computes the
//! verdicts.

use std::{collections::BTreeMap, time::Duration};

use postroad_actors::health::status::{Moment, ServerHealth, ServerState, Sight};
use postroad_cluster::{
    failure_domain::FailureDomain,
    health::{
        judge::evidence::describe,
        sample::Sampler,
        server::{Protocol, VerdictEvent},
    },
    id::{Name, NodeId},
    vote::{self, Ballot, Group, Judgement, Opinion, Rules, Subject, Verdict},
};
use postroad_core::{collect::StableSort, time::WallTime};

use super::Mesh;

/// The time of every page.
pub(crate) const NOW: WallTime = WallTime(1_800_000_000_000);

/// How long ago all current faults started.
const SINCE: Duration = Duration::from_mins(12);

const ZONES: [&str; 4] = ["fra", "nyc", "sgp", "ams"];

/// Builds a cluster from text. Each line has a server's name and one character per prober. The probers are the servers'
/// own nodes, in the same order, and each name starts with its zone. The characters are `.` reached, `+` reached again,
/// `?` unsure, `~` lossy, `x` not reached, `-` too old, and a space for not probed.
pub(crate) fn mesh(lines: &[impl AsRef<str>]) -> Mesh {
    let lines: Vec<(&str, Vec<char>)> = lines
        .iter()
        .filter_map(|line| line.as_ref().split_once(' '))
        .map(|(name, row)| (name, row.chars().collect()))
        .collect();
    let names: Vec<&str> = lines.iter().map(|(name, _)| *name).collect();
    let judgement = judged(&lines);
    let doubts: BTreeMap<usize, String> =
        judgement.discarded.iter().map(|(prober, doubt)| (*prober, describe(*doubt))).collect();
    let sight = |prober: usize, symbol: char| Sight {
        zone: zone(names[prober]).map(ToOwned::to_owned),
        doubt: doubts.get(&prober).cloned(),
        ..sight(symbol)
    };
    let server = |number: usize| {
        let (name, row) = &lines[number];
        let asked = row.iter().enumerate().filter(|(_, symbol)| **symbol != ' ');
        let probers = asked.map(|(prober, symbol)| (names[prober].to_owned(), sight(prober, *symbol))).collect();
        server(name, &judgement.findings[number], row, probers)
    };
    let mut servers: Vec<ServerHealth> = (0..lines.len()).map(server).collect();
    servers.stable_sort_by(|one, other| (one.state, &one.name).cmp(&(other.state, &other.name)));
    let events = events(&servers);
    let past = past(&servers);
    let judged_by = names.first().map(|name| (*name).to_owned());
    Mesh { now: NOW, judged_by, rules: Rules::default(), servers, events, past, names: Vec::new() }
}

/// A cluster with every kind of fault: a dead server, one zone's servers blocked in another zone, a broken path, a
/// faulty prober, and a lossy path. Above 30 nodes, each server has a sample of probers.
pub(crate) fn faulty(count: usize, zones: usize) -> Mesh {
    let size = count / zones;
    let name = |number: usize| format!("{}-{}", ZONES[number / size], number % size + 1);
    let zone_of = |number: usize| number / size;
    let dead = 1;
    let faulty_prober = size + 2;
    let blocked = size..size + size.min(12);
    let domains: Vec<FailureDomain> = (0..count)
        .map(|number| FailureDomain { zone: ZONES[zone_of(number)].parse().ok(), ..FailureDomain::default() })
        .collect();
    let domains: Vec<_> = (0..count as u64).map(NodeId).zip(&domains).collect();
    let sampler = Sampler::new(&domains);
    let symbol = |server: usize, prober: usize| {
        let server_name: Name = name(server).parse().unwrap();
        if server == prober {
            'o'
        } else if !sampler.is_prober(NodeId(prober as u64), &server_name, Some(NodeId(server as u64))) {
            ' '
        } else if prober == dead {
            '-'
        } else if server == dead
            || prober == faulty_prober && !server.is_multiple_of(5)
            || blocked.contains(&server) && zone_of(prober) == 2
            || (server, prober) == (count - 2, size - 1)
        {
            'x'
        } else if (server, prober) == (count - 1, 0) {
            '~'
        } else if (server * 31 + prober * 17).is_multiple_of(97) {
            '+'
        } else if (server * 13 + prober * 7).is_multiple_of(101) {
            '?'
        } else {
            '.'
        }
    };
    let line =
        |server| format!("{} {}", name(server), (0..count).map(|prober| symbol(server, prober)).collect::<String>());
    mesh(&(0..count).map(line).collect::<Vec<_>>())
}

fn zone(name: &str) -> Option<&str> {
    name.split_once('-').map(|(zone, _)| zone)
}

const fn opinion(symbol: char) -> Option<Opinion> {
    match symbol {
        '.' | '~' => Some(Opinion::Reached),
        '+' => Some(Opinion::ReachedAgain),
        '?' => Some(Opinion::Unsure),
        'x' => Some(Opinion::Missed),
        _ => None,
    }
}

fn judged(lines: &[(&str, Vec<char>)]) -> Judgement {
    let mut zones: Vec<&str> = lines.iter().filter_map(|(name, _)| zone(name)).collect();
    zones.dedup();
    let zone = |number: usize| zones.iter().position(|other| Some(*other) == zone(lines[number].0));
    let ballot = |prober: usize| {
        let opinions =
            lines.iter().enumerate().filter_map(|(server, (_, row))| Some((server, opinion(*row.get(prober)?)?)));
        Ballot { domain: Some(prober), zone: zone(prober), opinions: opinions.collect(), ..Ballot::default() }
    };
    let subject = |server: usize| Subject { related: [server].into(), zone: zone(server), ..Subject::default() };
    let everyone = 0..lines.len();
    let ballots: Vec<Ballot> = everyone.clone().map(ballot).collect();
    let subjects: Vec<Subject> = everyone.map(subject).collect();
    vote::judge(&ballots, &subjects, &Rules::default())
}

fn sight(symbol: char) -> Sight {
    let fails = matches!(symbol, 'x' | '?');
    Sight {
        zone: None,
        opinion: opinion(symbol),
        lossy: symbol == '~',
        doubt: None,
        took_ms: (!fails).then_some(24),
        usual_ms: (!fails).then_some(20),
        error: fails.then(|| "connect: no answer within 5000 ms".to_owned()),
        failing_since: (symbol == 'x').then(|| NOW.before(SINCE)),
        age_ms: if symbol == '-' { SINCE.as_millis() as u64 } else { 8_000 },
        certificate_ends: None,
    }
}

fn server(name: &str, finding: &vote::Finding, row: &[char], probers: BTreeMap<String, Sight>) -> ServerHealth {
    let is_marked = row.iter().any(|symbol| matches!(symbol, 'x' | '~'));
    let state = match finding.verdict {
        Some(Verdict::Unavailable) => ServerState::Unavailable,
        Some(Verdict::Unreachable) => ServerState::Unreachable,
        Some(Verdict::Blocked) => ServerState::Blocked,
        None if is_marked => ServerState::Marked,
        None => ServerState::Ok,
    };
    let missing: Vec<&String> =
        probers.iter().filter(|(_, sight)| sight.opinion == Some(Opinion::Missed)).map(|(name, _)| name).collect();
    let group_votes = finding.accusers.iter().map(|(group, count)| {
        let place = if *group == Group::Everyone { "" } else { " in one zone" };
        format!("{} of {} independent probers{place} do not reach it", count.missing, count.voices)
    });
    let evidence = match state {
        ServerState::Ok => None,
        ServerState::Marked if missing.is_empty() => Some("probes often fail from fra-1".to_owned()),
        ServerState::Marked => {
            Some(format!("too few to judge do not reach it: {}", postroad_cluster::printable::some(missing)))
        }
        _ => Some(group_votes.collect::<Vec<_>>().join("; ")),
    };
    let clears = match state {
        ServerState::Ok => None,
        ServerState::Marked => Some("it ends 5 min after the last such failure".to_owned()),
        _ => Some("it ends once probers reach it 2 times in a row".to_owned()),
    };
    ServerHealth {
        name: name.to_owned(),
        address: Some(format!("{name}.example.com:443")),
        protocol: Protocol::Tls,
        node: Some(name.to_owned()),
        zone: zone(name).map(ToOwned::to_owned),
        routes: vec!["web".to_owned()],
        checker: false,
        state,
        since: (state != ServerState::Ok).then(|| NOW.before(SINCE)),
        evidence,
        clears,
        no_data: row.contains(&'x') && row.iter().all(|symbol| matches!(symbol, 'x' | 'o' | ' ')),
        independent: None,
        host: None,
        probers,
    }
}

const fn verdict(state: ServerState) -> Option<Verdict> {
    match state {
        ServerState::Unavailable => Some(Verdict::Unavailable),
        ServerState::Unreachable => Some(Verdict::Unreachable),
        ServerState::Blocked => Some(Verdict::Blocked),
        ServerState::Marked | ServerState::Ok => None,
    }
}

/// The server whose name sorts last. It had an outage earlier.
fn last(servers: &[ServerHealth]) -> Option<&ServerHealth> {
    servers.iter().max_by_key(|server| &server.name)
}

/// The current verdicts, plus a verdict from an hour ago that has since cleared.
fn events(servers: &[ServerHealth]) -> Vec<VerdictEvent> {
    let hidden = servers.iter().filter_map(|server| {
        let at = server.since?;
        let server_name = server.name.parse().ok()?;
        let evidence = server.evidence.clone().unwrap_or_default();
        Some(VerdictEvent { at, server: server_name, verdict: Some(verdict(server.state)?), evidence, trace: None })
    });
    let earlier = last(servers).and_then(|server| server.name.parse::<Name>().ok()).into_iter().flat_map(|server| {
        let event = |minutes, verdict, evidence: &str| VerdictEvent {
            at: NOW.before(Duration::from_mins(minutes)),
            server: server.clone(),
            verdict,
            evidence: evidence.to_owned(),
            trace: None,
        };
        [
            event(61, None, "reached again by fra-1, fra-3, fra-4 and 7 more"),
            event(70, Some(Verdict::Unreachable), "11 of 11 independent probers do not reach it"),
        ]
    });
    hidden.chain(earlier).collect()
}

/// Two hours of history: a quiet period, an outage of the last server an hour ago, and then the current faults.
fn past(servers: &[ServerHealth]) -> Vec<Moment> {
    let wrong = |server: &ServerHealth| {
        let wrong = server.probers.iter().filter_map(|(name, sight)| {
            Some((name.clone(), sight.opinion.filter(|opinion| *opinion != Opinion::Reached)?))
        });
        (server.name.clone(), wrong.collect::<BTreeMap<_, _>>())
    };
    let now: BTreeMap<_, _> = servers.iter().map(wrong).filter(|(_, wrong)| !wrong.is_empty()).collect();
    let hidden: BTreeMap<_, _> =
        servers.iter().filter_map(|server| Some((server.name.clone(), verdict(server.state)?))).collect();
    let snapshot = |number: u64| {
        let age = Duration::from_secs(30 * (240 - number));
        let at = NOW.before(age);
        let quiet = Moment { at, opinions: BTreeMap::new(), verdicts: BTreeMap::new() };
        match (last(servers), age.as_secs() / 60) {
            (_, ..12) => Moment { opinions: now.clone(), verdicts: hidden.clone(), ..quiet },
            (Some(last), 61..70) => {
                let missed = last.probers.keys().filter(|name| **name != last.name);
                let missed = missed.map(|name| (name.clone(), Opinion::Missed)).collect();
                let opinions = BTreeMap::from([(last.name.clone(), missed)]);
                Moment { opinions, verdicts: BTreeMap::from([(last.name.clone(), Verdict::Unreachable)]), ..quiet }
            }
            (Some(last), 40..43) => {
                let missed = BTreeMap::from([("fra-1".to_owned(), Opinion::Missed)]);
                Moment { opinions: BTreeMap::from([(last.name.clone(), missed)]), ..quiet }
            }
            _ => quiet,
        }
    };
    (0..240).map(snapshot).collect()
}
