//! `postroad health`: shows which servers clients can reach, each prober's results, and the servers in each route.

mod explain;
mod route;
mod server;
mod watch;

use std::time::Duration;

use clap::{Args, Subcommand};
use postroad_api::{
    endpoint,
    page::health::Mesh,
    status::health::{ServerHealth, ServerState},
};
use postroad_cluster::{health::server::VerdictEvent, id::Name, printable::some, vote::Opinion};
use postroad_core::collect::StableSort;
use postroad_host::output::{
    errors::Failure,
    format::{count, duration, plural, relative_time, time_of_day},
    result::{Output, Style},
    table::Table,
};

use super::Context;

/// Show which servers clients can reach, as probed from every node, worst first
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad health\n\n\
                        Nodes probe each server with the protocol that its clients use. A server is removed from \
                        its routes only when several independent nodes cannot reach it, and is added back \
                        automatically when it recovers. A node serves the routes over DNS if health.dns_listen and \
                        health.dns_zone are set in its postroad.toml.\n\n\
                        To get started, run: postroad health server add web-1 --address web-1.example.com:443 \
                        --probe tls --route web")]
pub struct Command {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Explain a server's state, with the results from each prober
    #[command(after_help = "Example: postroad health explain web-1")]
    Explain {
        /// The server
        name: Name,
    },
    /// Show when servers were removed from their routes or added back, and the votes that decided it
    #[command(after_help = "Example: postroad health events")]
    Events,
    /// Manage health-checked servers
    Server(Box<server::Command>),
    /// List routes and their servers, or keep a server list up to date for nginx, HAProxy and others
    Route(route::Command),
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if the node is unreachable or the cluster rejects the request.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            None => {
                let (page, output) = context.call(endpoint::HEALTH_PAGE.request())?;
                let text = overview(&page, context.style) + &ingress_names(&page, context.style);
                Ok(Output { human: mark_if_stale(&text, &output), ..output })
            }
            Some(Verb::Explain { name }) => explain::run(context, name),
            Some(Verb::Events) => {
                let (page, output) = context.call(endpoint::HEALTH_PAGE.request())?;
                Ok(Output { human: events(&page, context.style), ..output })
            }
            Some(Verb::Server(command)) => command.run(context),
            Some(Verb::Route(command)) => command.run(context),
        }
    }
}

/// Adds a badge to the first line of `text` if the verdicts in the node's response are stale (MH-24).
fn mark_if_stale(text: &str, response: &Output) -> String {
    let Some(seconds) = response.data["stale_seconds"].as_u64() else { return text.to_owned() };
    let (first, rest) = text.split_at(text.find('\n').unwrap_or(text.len()));
    format!("{first} [stale: {} old]{rest}", duration(Duration::from_secs(seconds)))
}

fn paint(state: ServerState, style: Style) -> String {
    match state {
        ServerState::Ok => style.good(state.as_str()),
        ServerState::Marked => style.warning(state.as_str()),
        ServerState::Unavailable | ServerState::Unreachable | ServerState::Blocked => style.bad(state.as_str()),
    }
}

/// Renders a summary, a table of all servers, and the reasons why any are unhealthy.
fn overview(page: &Mesh, style: Style) -> String {
    if page.servers.is_empty() {
        return "no servers yet. To add one: postroad health server add NAME --address HOST:PORT".to_owned();
    }
    let mut table = Table::new(["server", "address", "state", "since", "not reached by", ">usually", "routes"]);
    for server in &page.servers {
        table.row([
            server.name.clone(),
            server.address.clone().unwrap_or_else(|| "-".to_owned()),
            if server.no_data {
                format!("{}, no data", server.state.as_str())
            } else {
                server.state.as_str().to_owned()
            },
            server.since.map_or_else(|| "-".to_owned(), |since| relative_time(since, page.now)),
            format_missed(server),
            usual_ms(server).map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms")),
            server.routes.join(", "),
        ]);
    }
    let mut lines = vec![summary(page, style), String::new(), table.render_whole(style)];
    let bad: Vec<&ServerHealth> = page.servers.iter().filter(|server| server.state != ServerState::Ok).collect();
    for server in &bad {
        let evidence = server.failures_now().or_else(|| server.evidence.clone()).unwrap_or_default();
        lines.push(format!("{} is {}: {evidence}", server.name, paint(server.state, style)));
    }
    let slow: Vec<&ServerHealth> = page.servers.iter().filter(|server| is_slow(server)).collect();
    if !slow.is_empty() {
        let names = some(slow.iter().map(|server| &server.name));
        lines.push(format!("Much slower than usual, possibly because of packet loss: {names}"));
    }
    if let Some(first) = bad.first().or(slow.first()) {
        lines.push(format!("To see each node's probe results: postroad health explain {}", first.name));
    }
    lines.join("\n")
}

/// Renders the ingress host names and their addresses, shown below the servers. Empty if no name has an address.
fn ingress_names(page: &Mesh, style: Style) -> String {
    let mut table = Table::new(["ingress name", "addresses", "excluded", "command"]);
    for name in page.names.iter().filter(|name| !name.addresses.is_empty()) {
        let addresses: Vec<String> = name.addresses.iter().map(ToString::to_string).collect();
        let left_out = if name.left_out.is_empty() { "-".to_owned() } else { some(name.left_out.keys()) };
        let command = match name.is_published {
            Some(true) => "done",
            Some(false) => "pending",
            None => "-",
        };
        table.row([name.name.clone(), addresses.join(" "), left_out, command.to_owned()]);
    }
    if table.is_empty() { String::new() } else { format!("\n\n{}", table.render_whole(style)) }
}

/// Counts the servers in each state, and warns if there are too few probers to reach a verdict.
fn summary(page: &Mesh, style: Style) -> String {
    let mut parts = vec![style.heading(plural(page.servers.len() as u64, "server"))];
    for state in
        [ServerState::Unavailable, ServerState::Unreachable, ServerState::Blocked, ServerState::Marked, ServerState::Ok]
    {
        let found = page.servers.iter().filter(|server| server.state == state).count();
        if found > 0 {
            parts.push(format!("{} {}", count(found as u64), paint(state, style)));
        }
    }
    let without_data = page.servers.iter().filter(|server| server.no_data).count();
    if without_data > 0 {
        parts.push(format!("{} without data", count(without_data as u64)));
    }
    let text = parts.join(" · ");
    let quorum = page.rules.probers_min();
    let is_known = |server: &&ServerHealth| server.address.is_some() && server.independent.is_some();
    let known: Vec<&ServerHealth> = page.servers.iter().filter(is_known).collect();
    let unjudged: Vec<&ServerHealth> =
        known.iter().copied().filter(|server| server.independent < Some(quorum)).collect();
    let Some(most) = unjudged.iter().filter_map(|server| server.independent).max() else { return text };
    let who = if unjudged.len() == known.len() {
        "No server can".to_owned()
    } else {
        format!("{} cannot", some(unjudged.iter().map(|server| &server.name)))
    };
    format!(
        "{text}\n\
         {who} be declared unreachable, because that requires {quorum} independent probers and there are at most \
         {most}. Nodes count only once if they share a host, power supply or network with the server or with each \
         other. See [domain] in their configuration"
    )
}

/// Iterates over the opinions of the probers that probed the server recently.
fn opinions(server: &ServerHealth) -> impl Iterator<Item = Opinion> {
    server.probers.values().filter_map(|sight| sight.opinion)
}

/// Formats how many probers cannot reach a server, such as `2 of 11`.
fn format_missed(server: &ServerHealth) -> String {
    let all = opinions(server).count();
    let missed = opinions(server).filter(|opinion| *opinion == Opinion::Missed).count();
    if all == 0 { "-".to_owned() } else { format!("{missed} of {all}") }
}

/// Returns whether at least a third of the probers that reach a server find it slow. The server stays in its routes.
fn is_slow(server: &ServerHealth) -> bool {
    let reaching = server.probers.values().filter(|sight| sight.took_ms.is_some());
    let slow = reaching.clone().filter(|sight| sight.is_slow()).count();
    slow > 0 && slow * 3 >= reaching.count()
}

/// Returns the median of the probers' usual response times.
fn usual_ms(server: &ServerHealth) -> Option<u32> {
    let mut all: Vec<u32> = server.probers.values().filter_map(|sight| sight.usual_ms).collect();
    all.stable_sort();
    all.get(all.len() / 2).copied()
}

/// Renders recent verdict changes with their evidence, newest first (MH-25).
fn events(page: &Mesh, style: Style) -> String {
    if page.events.is_empty() {
        return "no server has been removed from its routes yet".to_owned();
    }
    let line = |event: &VerdictEvent| {
        let state = event.verdict.map_or_else(|| style.good("back"), |verdict| style.bad(verdict.as_str()));
        let at = format!("{:>12}  {}", relative_time(event.at, page.now), time_of_day(event.at));
        format!("{}  {} {state}: {}", style.dim(at), event.server, event.evidence)
    };
    page.events.iter().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use postroad_api::status::health::{HostReport, Sight};
    use postroad_cluster::{
        health::{server::Protocol, view::HostFigures},
        vote::Rules,
    };
    use postroad_core::time::WallTime;

    use super::*;

    const NOW: WallTime = WallTime(10_000_000_000);

    fn sight(opinion: Option<Opinion>) -> Sight {
        let missed = opinion == Some(Opinion::Missed);
        Sight {
            zone: Some("nl".to_owned()),
            opinion,
            lossy: false,
            doubt: None,
            took_ms: (!missed).then_some(12),
            usual_ms: (!missed).then_some(10),
            error: missed.then(|| "connect: connection refused".to_owned()),
            failing_since: missed.then(|| NOW.before(Duration::from_mins(4))),
            age_ms: 250_000,
            certificate_ends: None,
        }
    }

    fn server(name: &str, state: ServerState, opinions: &[Option<Opinion>]) -> ServerHealth {
        let bad = state != ServerState::Ok;
        let probers = opinions.iter().enumerate().map(|(number, opinion)| (format!("n{number}"), sight(*opinion)));
        ServerHealth {
            name: name.to_owned(),
            address: Some(format!("{name}:443")),
            protocol: Protocol::Tls,
            node: None,
            zone: None,
            routes: vec!["web".to_owned()],
            checker: false,
            state,
            since: bad.then(|| NOW.before(Duration::from_mins(4))),
            evidence: bad.then(|| "2 of 3 do not reach it".to_owned()),
            clears: bad.then(|| "it ends once probers reach it 2 times in a row".to_owned()),
            no_data: false,
            independent: None,
            host: None,
            probers: probers.collect::<BTreeMap<_, _>>(),
        }
    }

    fn page(servers: Vec<ServerHealth>) -> Mesh {
        let judged_by = Some("ams-1".to_owned());
        Mesh {
            now: NOW,
            judged_by,
            rules: Rules::default(),
            servers,
            events: Vec::new(),
            past: Vec::new(),
            names: Vec::new(),
        }
    }

    #[test]
    fn overview_shows_failing_servers_and_cause() {
        let missed = Some(Opinion::Missed);
        let reached = Some(Opinion::Reached);
        let page = page(vec![
            server("b", ServerState::Unreachable, &[missed, missed, reached, None]),
            server("a", ServerState::Ok, &[reached; 3]),
        ]);
        let expected = "\
2 servers · 1 unreachable · 1 ok

server  address  state        since      not reached by  usually  routes
b       b:443    unreachable  4 min ago  2 of 3            10 ms  web
a       a:443    ok           -          0 of 3            10 ms  web

b is unreachable: 2 of 3 probers currently fail (n0, n1): connect: connection refused
To see each node's probe results: postroad health explain b";
        assert_eq!(overview(&page, Style::default()), expected);
    }

    #[test]
    fn reports_slow_servers() {
        let mut server = server("a", ServerState::Ok, &[Some(Opinion::Reached); 3]);
        assert!(!overview(&page(vec![server.clone()]), Style::default()).contains("slow"));
        server.probers.get_mut("n1").unwrap().took_ms = Some(1_012);
        let text = overview(&page(vec![server.clone()]), Style::default());
        assert!(
            text.contains(
                "Much slower than usual, possibly because of packet loss: a\nTo see each node's probe results"
            ),
            "{text}"
        );
        let text = explain::text(&page(Vec::new()), &server, Style::default());
        assert!(text.contains("reached, slow  -            1012 ms    10 ms"), "{text}");
    }

    #[test]
    fn warns_about_too_few_probers() {
        let with = |name, independent| ServerHealth {
            independent: Some(independent),
            ..server(name, ServerState::Ok, &[Some(Opinion::Reached)])
        };
        let text = |servers| overview(&page(servers), Style::default());
        let none = text(vec![with("a", 0), with("b", 1)]);
        assert!(
            none.contains("No server can be declared unreachable, because that requires 2 independent probers"),
            "{none}"
        );
        assert!(none.contains("there are at most 1."), "{none}");
        assert!(text(vec![with("a", 1), with("b", 2)]).contains("\na cannot be declared unreachable"));
        assert!(!text(vec![with("b", 2)]).contains("unreachable"));
    }

    // MH-24, MH-26
    #[test]
    fn explanation_lists_every_prober_including_unresponsive_ones() {
        let mut bad = server("b", ServerState::Unreachable, &[None, Some(Opinion::Reached), Some(Opinion::Missed)]);
        bad.node = Some("b".to_owned());
        bad.no_data = true;
        let figures = HostFigures { load_percent: 340, memory_free_bytes: 100, memory_bytes: 900 };
        bad.host = Some(HostReport { figures, age_ms: 240_000, stale: true });
        let prober = bad.probers.get_mut("n2").unwrap();
        prober.doubt = Some("whose own probes are late".to_owned());
        bad.probers.get_mut("n1").unwrap().certificate_ends = Some(NOW.after(Duration::from_hours(72)));
        let text = explain::text(&page(Vec::new()), &bad, Style::default());
        let expected = "\
b (b:443): unreachable for 4 min
  now     1 of 2 probers currently fails (n2): connect: connection refused
  cause   2 of 3 do not reach it
  outlook it ends once probers reach it 2 times in a row
  node    b: no data, because the agent is not responding
  host    load 3.40 per core, 100 B of 900 B memory free [stale: 4 min old]
  routes  web: clients are sent to other servers for now

Not reached by 1 of 2, over tls:
from  zone  finds              failing for   took  usually  last error
n2    nl    not reached        4 min            -        -  connect: connection refused
n1    nl    reached            -            12 ms    10 ms
n0    nl    no data for 4 min  -            12 ms    10 ms

Not counted: n2, whose own probes are late
Its certificate expires in 72 h. Renew it";
        assert_eq!(text, expected);
    }
}
