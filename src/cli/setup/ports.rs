//! Probes the hosts' ports from the other hosts, before the cluster depends on them.

use std::{
    io::{BufRead as _, BufReader, Read as _, Take, Write as _},
    process::{Child, ChildStdout},
};

use postroad_cluster::{id::Role, printable::some};
use postroad_host::output::errors::Failure;
use serde_json::json;

use super::{
    firewall,
    inputs::{split, with_port},
    plan::{Host, Plan, Step},
    shell,
};
use crate::cli::service::probe::{LISTENING, Probe, ProbeResult, REACHED};

/// The maximum output that is read from a host. A response has a few dozen bytes per port.
const BYTES_MAX: u64 = 1 << 20;

/// A port that other hosts have to reach.
struct Port<'a> {
    node: &'a str,
    host: Option<&'a Host>,
    probe: Probe,
    /// The hosts that probe this port.
    from: Vec<&'a Host>,
}

struct Prober<'a> {
    host: &'a Host,
    child: Child,
    output: Option<BufReader<Take<ChildStdout>>>,
}

/// Whether the plan has a new host, and another host that can probe it or be probed by it.
pub(super) fn should_check(plan: &Plan) -> bool {
    !ports(plan).is_empty()
}

fn probers(plan: &Plan) -> impl Iterator<Item = &Host> {
    // Binaries from earlier releases cannot probe.
    plan.hosts.iter().filter(|host| host.steps.contains(&Step::Program) || host.inspected.facts.has("inspection"))
}

fn ports(plan: &Plan) -> Vec<Port<'_>> {
    let mut ports = Vec::new();
    for host in plan.hosts.iter().filter(|host| host.is_new()) {
        let node = host.name.as_str();
        let others = || probers(plan).filter(|other| other.name != host.name);
        let mut opens = host.opens.iter();
        if let Some(address) = host.address.clone() {
            opens.next();
            ports.push(Port {
                node,
                host: Some(host),
                probe: Probe { address, with_udp: true },
                from: others().collect(),
            });
        }
        let reached_at =
            host.address.as_deref().and_then(split).map_or(host.inspected.dialled.as_str(), |(name, _)| name);
        for port in opens.filter(|_| !host.target().is_this_host() || host.address.is_some()) {
            let probe = Probe { address: with_port(reached_at, *port), with_udp: false };
            ports.push(Port { node, host: Some(host), probe, from: others().take(1).collect() });
        }
    }
    for node in plan.enrolled().filter(|node| node.role == Role::Control && node.is_alive) {
        let host = plan.hosts.iter().find(|host| host.name.as_str() == node.name);
        let Some(address) = node.address.clone().filter(|_| host.is_none_or(|host| !host.is_new())) else { continue };
        let from = probers(plan).filter(|host| host.is_new()).collect();
        ports.push(Port { node: &node.name, host, probe: Probe { address, with_udp: true }, from });
    }
    ports.retain(|port| !port.from.is_empty());
    ports
}

impl Prober<'_> {
    /// Returns the rest of the next line that starts with this prefix.
    fn read(&mut self, beginning: &str) -> Option<String> {
        let mut lines = self.output.as_mut()?.split(b'\n').map_while(Result::ok);
        lines.find_map(|line| Some(str::from_utf8(&line).ok()?.strip_prefix(beginning)?.to_owned()))
    }

    /// Stops the prober by closing its input.
    fn finish(self) -> Result<Vec<u8>, Failure> {
        Ok(shell::finish(self.host.target(), self.child, &[])?.stderr)
    }
}

/// Returns warnings about degraded connectivity, or fails if nodes could not connect at all.
pub(super) fn check(plan: &Plan) -> Result<Vec<String>, Failure> {
    let ports = ports(plan);
    let mut running = Vec::new();
    for host in probers(plan).filter(|host| host.is_new() || ports.iter().any(|port| port.is_probed_by(host))) {
        let opens: Vec<String> = host.opens.iter().filter(|_| host.is_new()).map(u16::to_string).collect();
        let words: Vec<&str> =
            ["run", &host.program, "service", "probe"].into_iter().chain(opens.iter().map(String::as_str)).collect();
        let mut child = shell::spawn_step(host.target(), &words)?;
        let output = child.stdout.take().map(|output| BufReader::new(output.take(BYTES_MAX)));
        running.push(Prober { host, child, output });
    }
    let results = exchange(&mut running, &ports);
    let mut failure = None;
    for (index, prober) in running.into_iter().enumerate() {
        let target = prober.host.target();
        let stderr = prober.finish();
        if results.as_ref().is_err_and(|failed| *failed == index) {
            failure = Some(stderr.map_or_else(|lost| lost, |stderr| shell::failed(target, "check the ports", &stderr)));
        }
    }
    failure.map_or_else(|| evaluate(&ports, &results.unwrap_or_default()), Err)
}

/// Returns each host's result for each port, with the port's index. On error, returns the index of the failed host.
fn exchange<'a>(running: &mut [Prober<'a>], ports: &[Port]) -> Result<Vec<(usize, &'a str, ProbeResult)>, usize> {
    for (index, prober) in running.iter_mut().enumerate() {
        prober.read(LISTENING).ok_or(index)?;
    }
    let tried_by = |host: &Host| (0..ports.len()).filter(|at| ports[*at].is_probed_by(host)).collect::<Vec<_>>();
    for (index, prober) in running.iter_mut().enumerate() {
        let probes: Vec<&Probe> = tried_by(prober.host).into_iter().map(|at| &ports[at].probe).collect();
        prober.child.stdin.as_mut().and_then(|input| writeln!(input, "{}", json!(probes)).ok()).ok_or(index)?;
    }
    let mut results = Vec::new();
    for (index, prober) in running.iter_mut().enumerate() {
        let reached: Vec<ProbeResult> =
            prober.read(REACHED).and_then(|text| serde_json::from_str(&text).ok()).ok_or(index)?;
        let host = prober.host;
        results.extend(tried_by(host).into_iter().zip(reached).map(|(at, reached)| (at, host.name.as_str(), reached)));
    }
    Ok(results)
}

impl Port<'_> {
    fn is_probed_by(&self, host: &Host) -> bool {
        self.from.iter().any(|from| from.name == host.name)
    }
}

fn evaluate(ports: &[Port], results: &[(usize, &str, ProbeResult)]) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    let mut closed = Vec::new();
    let mut hints = Vec::new();
    for (index, Port { node, host, probe, from: probers }) in ports.iter().enumerate() {
        let those = |is_meant: fn(ProbeResult) -> bool| {
            let names: Vec<_> = results
                .iter()
                .filter(|response| response.0 == index && is_meant(response.2))
                .map(|response| response.1)
                .collect();
            (!names.is_empty()).then(|| some(names))
        };
        let address = &probe.address;
        let (name, port) = split(&probe.address).unwrap_or_default();
        let open = |protocols: &[&str]| {
            let closed: Vec<(u16, &str)> = protocols.iter().map(|protocol| (port, *protocol)).collect();
            firewall::advice(node, host.map(|host| &host.inspected.facts), &closed)
        };
        let new = host.filter(|host| host.is_new());
        let other_address = new.map(|host| {
            let own = host.inspected.facts.addresses().map(|address| address.to_string()).find(|own| own != name);
            format!("--advertise {}={}", host.target().host(), own.as_deref().unwrap_or("ADDRESS"))
        });
        if !probe.with_udp {
            warnings.extend(
                those(|reached| reached.resolves && !reached.tcp)
                    .map(|from| format!("{from} cannot reach the ingress of {node} at {address}. {}", open(&["tcp"]))),
            );
        } else if let Some(from) = those(|reached| !reached.resolves) {
            closed.push(format!("{from} cannot resolve {name}, the address of {node}"));
            hints.push(other_address.map_or_else(
                || format!("Add {name} to DNS or to /etc/hosts"),
                |flag| format!("Use an address that the other hosts can resolve, such as {flag}"),
            ));
        } else if let Some(from) = those(|reached| !reached.tcp && !reached.udp) {
            closed.push(format!("{from} cannot reach {node} at {address} over UDP or TCP"));
            let has_failed = |prober: &Host| {
                results.iter().any(|(at, name, result)| *at == index && *name == prober.name.as_str() && !result.tcp)
            };
            let ipv6_prober =
                probers.iter().find(|prober| prober.inspected.facts.has_only_ipv6() && has_failed(prober));
            if let Some(prober) = ipv6_prober {
                hints.push(format!(
                    "{} has only IPv6. Check that {name} has an IPv6 address, and that {node} has relay = \
                     \"[::]:{port}\" under [listen] if it is already running",
                    prober.name
                ));
            }
            hints.push(open(&["udp", "tcp"]));
            hints.extend(other_address.map(|flag| format!("If the address is wrong, override it: {flag}")));
        } else {
            for (from, protocol, effect) in [
                (
                    those(|reached| !reached.udp),
                    "udp",
                    "nodes fall back to TCP, where a lost packet delays all connections",
                ),
                (those(|reached| !reached.tcp), "tcp", "large transfers use more CPU"),
            ] {
                warnings.extend(from.map(|from| {
                    let shown = protocol.to_uppercase();
                    let open = open(&[protocol]);
                    format!("{shown} port {port} on {node} is not reachable from {from}, so {effect}. {open}")
                }));
            }
        }
    }
    if closed.is_empty() {
        return Ok(warnings);
    }
    hints.push("Then run this command again".to_owned());
    Err(Failure::refused("HOST_PORT_CLOSED", closed.join(";\n  ")).hint(hints.join("\n")))
}
