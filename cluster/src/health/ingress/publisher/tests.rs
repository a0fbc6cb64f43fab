//! Tests the publisher's verdicts and when it runs the DNS command.

use super::{
    AddressState::{Dead, Isolated, Reached, Unreached},
    *,
};

fn address(node: u8) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, node], 443))
}

fn step(publisher: &mut Publisher, second: u64, event: Event) -> Vec<Effect> {
    let mut effects = Vec::new();
    publisher.on(Turn { now: MonotonicTime(second * 1_000_000_000), ..Turn::default() }, event, &mut effects);
    effects.retain(|effect| *effect != Effect::VoteLater);
    effects
}

#[test]
fn address_state_combines_probe_results_and_its_nodes_reports() {
    // A letter for each node: `+` reaches node 1, `-` misses it, `.` has no opinion, and `x` has not reported.
    // `c` reaches node 1 and also has a circuit to it.
    for (what, symbols, second, before, expected) in [
        ("a dead host", "x--", 15, Reached, Dead),
        ("probers are still unsure", "x..", 15, Reached, Dead),
        ("one of two hosts", "x-", 15, Reached, Dead),
        ("a host that has only lost the leader", "xc-", 15, Reached, Reached),
        ("a host that has also lost its peers", "x++", 15, Reached, Isolated),
        ("a new leader isolates no node", "x++", 5, Reached, Reached),
        ("a new leader restores no isolated node", "x++", 5, Isolated, Isolated),
        ("an isolated host regains a peer", "xc+", 15, Isolated, Reached),
        ("an isolated host reports again", ".++", 15, Isolated, Reached),
        ("one prober cannot keep a dead host", "x+---", 15, Reached, Dead),
        ("a closed port", ".--", 15, Reached, Unreached),
        ("one prober cannot remove a host", ".-.", 15, Reached, Reached),
        ("a new leader removes no node", "x..", 5, Reached, Reached),
        ("a new leader restores no node", "xxx", 5, Dead, Dead),
        ("a host that has booted", "...", 15, Dead, Unreached),
        ("a booted host that responds", ".+.", 15, Unreached, Reached),
        ("the last host", ".xx", 15, Dead, Reached),
    ] {
        let mut agreed = Agreed { has_level_5: true, ..Agreed::default() };
        for number in 1..=symbols.len() as u8 {
            let addresses = [(address(number), before)].into();
            agreed.nodes.insert(NodeId(number.into()), DnsNode { addresses, ..DnsNode::default() });
            agreed.members.insert(NodeId(number.into()), true);
        }
        let mut publisher = Publisher::new(false);
        step(&mut publisher, 0, Event::StateChanged { agreed });
        step(&mut publisher, 0, Event::LeadershipChanged { term: Some(1) });
        for (number, symbol) in (1..).zip(symbols.chars()).filter(|(_, symbol)| *symbol != 'x') {
            let mut report = IngressReport::default();
            if symbol != '.' {
                report.reaches.insert(address(1), symbol != '-');
            }
            let peers = if symbol == 'c' { [NodeId(1)].into() } else { BTreeSet::new() };
            step(&mut publisher, second, Event::Reported { from: NodeId(number), report, peers });
        }
        let found = match step(&mut publisher, second, Event::VoteTimer).pop() {
            Some(Effect::Propose { nodes }) => nodes[&NodeId(1)].addresses[&address(1)],
            _ => before,
        };
        assert_eq!(found, expected, "{what}");
    }
}

#[test]
fn node_is_public_from_a_successful_probe_until_a_client_passes_where_probers_fail() {
    // A letter for each node: probers reach `+` and miss `-`, `c` is missed but has a new client, and `x` has not
    // reported. In the last two columns, `p` is a public node.
    for (what, symbols, has_level_5, before, expected) in [
        ("probers reach the nodes", "+++", true, "...", "ppp"),
        ("level 4 cannot record it", "+++", false, "...", "..."),
        ("probers never reached the nodes", "---", true, "...", "..."),
        ("the last host has no prober", "-xx", true, "...", "..."),
        ("a firewall blocks everyone", "---", true, "ppp", "ppp"),
        ("a CDN uses one of the nodes", "-c-", true, "ppp", "..."),
        ("two of the nodes have a firewall", "+c-", true, "ppp", "p.p"),
    ] {
        let mut agreed = Agreed { has_level_5, ..Agreed::default() };
        let mut reaches = BTreeMap::new();
        for ((number, symbol), before) in (1..=3).zip(symbols.chars()).zip(before.chars()) {
            let addresses = [(address(number), Unreached)].into();
            let node = DnsNode { addresses, is_public: before == 'p', ..DnsNode::default() };
            agreed.nodes.insert(NodeId(number.into()), node);
            agreed.members.insert(NodeId(number.into()), true);
            reaches.insert(address(number), symbol == '+');
        }
        let mut publisher = Publisher::new(false);
        step(&mut publisher, 0, Event::StateChanged { agreed });
        step(&mut publisher, 0, Event::LeadershipChanged { term: Some(1) });
        for (number, symbol) in (1..).zip(symbols.chars()).filter(|(_, symbol)| *symbol != 'x') {
            let has_new_client = symbol == 'c';
            let report = IngressReport { reaches: reaches.clone(), has_new_client, ..IngressReport::default() };
            step(&mut publisher, 15, Event::Reported { from: NodeId(number), report, peers: BTreeSet::new() });
        }
        let nodes = match step(&mut publisher, 15, Event::VoteTimer).pop() {
            Some(Effect::Propose { nodes }) => nodes,
            _ => publisher.agreed.nodes,
        };
        let found: String = nodes.values().map(|node| if node.is_public { 'p' } else { '.' }).collect();
        assert_eq!(found, expected, "{what}");
    }
}

#[test]
fn plain_port_is_recorded_from_level_5_and_starts_with_the_verdict_on_the_tls_port() {
    let plain = SocketAddr::new(address(1).ip(), 80);
    for (has_level_5, expected) in [(false, None), (true, Some(Reached))] {
        let node = DnsNode { addresses: [(address(1), Reached)].into(), ..DnsNode::default() };
        let nodes = [(NodeId(1), node)].into();
        let agreed = Agreed { nodes, members: [(NodeId(1), true)].into(), has_level_5, ..Agreed::default() };
        let mut publisher = Publisher::new(false);
        step(&mut publisher, 0, Event::StateChanged { agreed });
        step(&mut publisher, 0, Event::LeadershipChanged { term: Some(1) });
        let report = IngressReport { addresses: [address(1)].into(), plain_port: Some(80), ..IngressReport::default() };
        step(&mut publisher, 1, Event::Reported { from: NodeId(1), report, peers: BTreeSet::new() });
        assert_eq!(publisher.node_record(NodeId(1), true).addresses.get(&plain).copied(), expected);
    }
}

#[test]
fn command_runs_serially_with_the_newest_list_and_retries_until_it_succeeds() {
    let ips = |nodes: &[u8]| nodes.iter().map(|node| address(*node).ip()).collect_set();
    let changed = |nodes: &[u8]| {
        let lists = [("a.test".to_owned(), ips(nodes)), ("b.test".to_owned(), ips(&[9]))].into();
        Event::StateChanged { agreed: Agreed { lists, ..Agreed::default() } }
    };
    let run =
        |term, name: &str, nodes: &[u8]| Some(Effect::RunCommand { term, name: name.into(), addresses: ips(nodes) });
    let failed = || Event::CommandEnded { error: Some("refused".to_owned()) };
    let done = || Event::CommandEnded { error: None };
    let mut publisher = Publisher::new(true);
    for (what, second, event, expected) in [
        ("a follower", 90, changed(&[1, 2, 3]), None),
        ("the node is elected", 100, Event::LeadershipChanged { term: Some(1) }, None),
        ("the previous leader's run may still be active", 110, Event::VoteTimer, None),
        ("the previous run has ended", 115, Event::VoteTimer, run(1, "a.test", &[1, 2, 3])),
        ("one at a time", 116, changed(&[1, 2]), None),
        ("a failure does not block other names", 117, failed(), run(1, "b.test", &[9])),
        ("the newest list", 118, done(), run(1, "a.test", &[1, 2])),
        ("a second failure", 119, failed(), None),
        ("during the backoff", 125, Event::VoteTimer, None),
        ("the retry starts", 130, Event::VoteTimer, run(1, "a.test", &[1, 2])),
        ("the retry succeeds", 131, done(), None),
        ("nothing is due", 900, Event::VoteTimer, None),
        ("a change", 901, changed(&[1]), run(1, "a.test", &[1])),
        ("another node leads", 902, Event::LeadershipChanged { term: None }, None),
        ("the retry is left to the new leader", 903, failed(), None),
        ("a later term", 950, Event::LeadershipChanged { term: Some(3) }, None),
        ("a new term publishes every name", 965, Event::VoteTimer, run(3, "a.test", &[1])),
        ("unchanged names are published too", 966, done(), run(3, "b.test", &[9])),
    ] {
        assert_eq!(step(&mut publisher, second, event).pop(), expected, "{what}");
    }
}
