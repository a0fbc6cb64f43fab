//! The option table for health-checked servers.

use postroad_api::{Failure, format::describe_domain, types::ServerSpec};
use postroad_cluster::{
    failure_domain::FailureDomain,
    health::server::Protocol,
    id::{Name, NameError},
};

use super::{Argument, Field, Given, Kind, Line, Removal, Rule, Show, arranged, check_name, set_given};

const PROTOCOLS: [&str; Protocol::ALL.len()] = {
    let mut words = [""; Protocol::ALL.len()];
    let mut index = 0;
    while index < words.len() {
        words[index] = Protocol::ALL[index].as_str();
        index += 1;
    }
    words
};

/// The options, in help order. An empty value clears an option.
pub const FIELDS: [Field<ServerSpec>; 15] = [
    Field::<ServerSpec>::new(
        "address",
        "HOST:PORT",
        Kind::Text,
        "The address that clients connect to",
        |server| values(server.address.as_deref()),
        |server, text| set_text(&mut server.address, text),
    )
    .rules(&[Rule::Address])
    .show(Show::Values("address")),
    Field::<ServerSpec>::new(
        "probe",
        "PROTOCOL",
        Kind::Choice(&PROTOCOLS),
        "The protocol to probe the server with; use the same one as its clients [default: tcp]",
        |server| values((server.probe.protocol != Protocol::Tcp).then(|| server.probe.protocol.as_str())),
        set_protocol,
    )
    .default(Protocol::Tcp.as_str())
    .aliases(&["knock"])
    .rules(&[Rule::IgnoreCase, Rule::ValueAlias("postgresql", "postgres"), Rule::ValueAlias("mariadb", "mysql")])
    .show(Show::Lines(probe_line)),
    Field::<ServerSpec>::new(
        "route",
        "ROUTE",
        Kind::List,
        "Add the server to this route (a named group of servers); can be repeated",
        |server| server.routes.iter().map(Name::to_string).collect(),
        |server, route| {
            server.routes.insert(parse_name(route)?);
            Ok(())
        },
    )
    .removal(Removal {
        flag: "no-route",
        value_name: "ROUTE",
        help: "Remove the server from this route; can be repeated",
        check: check_name,
        key: |route| route,
        remove: |server, route| {
            let was_served = server.routes.remove(&parse_name(route)?);
            if was_served { Ok(()) } else { Err(format!("is not in route {route}")) }
        },
    })
    .show(Show::Lines(|server| Vec::from_iter((!server.routes.is_empty()).then(|| ("routes", routes(server)))))),
    Field::<ServerSpec>::new(
        "on",
        "NODE",
        Kind::Text,
        "The node on the server's host; it also checks the service locally",
        |server| values(server.node.as_deref()),
        |server, text| set_text(&mut server.node, text),
    )
    .show(Show::Lines(place_line)),
    Field::<ServerSpec>::new(
        "local",
        "HOST:PORT",
        Kind::Text,
        "The address for the node's local check [default: 127.0.0.1 and the port of --address]",
        |server| values(server.local.as_deref()),
        |server, text| set_text(&mut server.local, text),
    )
    .rules(&[Rule::Address]),
    Field::<ServerSpec>::new(
        "name",
        "HOST",
        Kind::Text,
        "The name to expect in the certificate and to send as the HTTP Host [default: the host of --address]",
        |server| values(server.probe.name.as_deref()),
        |server, text| set_text(&mut server.probe.name, host_name(text)?),
    ),
    Field::<ServerSpec>::new(
        "alpn",
        "PROTOCOL",
        Kind::Text,
        "The ALPN protocol to request over tls or quic [default: h3 over quic]",
        |server| values(server.probe.alpn.as_deref()),
        |server, text| set_text(&mut server.probe.alpn, text),
    ),
    Field::<ServerSpec>::new(
        "path",
        "PATH",
        Kind::Text,
        "The path to request over http or https",
        |server| values(server.probe.path.as_deref()),
        |server, text| set_text(&mut server.probe.path, text),
    ),
    Field::<ServerSpec>::new(
        "status",
        "STATUS",
        Kind::Text,
        "The HTTP status that a healthy server returns [default: any below 400]",
        |server| Vec::from_iter(server.probe.status.map(|status| status.to_string())),
        set_status,
    ),
    Field::<ServerSpec>::new(
        "contains",
        "TEXT",
        Kind::Text,
        "Text that the HTTP response must contain",
        |server| values(server.probe.text.as_deref()),
        |server, text| set_text(&mut server.probe.text, text),
    ),
    Field::<ServerSpec>::new(
        "checker",
        "",
        Kind::Switch,
        "Make the server's node a checker (a node that probes from your customers' point of view). A server that a \
         checker cannot reach counts as blocked",
        |server| values(server.checker.then_some("")),
        |server, _| {
            server.checker = true;
            Ok(())
        },
    )
    .removal(Removal {
        flag: "no-checker",
        value_name: "",
        help: "Stop using the server's node as a checker",
        check: |_| Ok(()),
        key: |value| value,
        remove: |server, _| {
            server.checker = false;
            Ok(())
        },
    }),
    domain_part(
        "zone",
        "ZONE",
        "The country or provider, for a server without a node",
        |server| labels(server.domain.zone.as_ref()),
        |server, text| set_label(&mut server.domain.zone, text),
    ),
    domain_part(
        "host",
        "NAME",
        "The physical host, for a server without a node",
        |server| labels(server.domain.host.as_ref()),
        |server, text| set_label(&mut server.domain.host, text),
    ),
    domain_part(
        "power",
        "NAME",
        "The power supply, for a server without a node",
        |server| labels(server.domain.power.as_ref()),
        |server, text| set_label(&mut server.domain.power, text),
    ),
    domain_part(
        "network",
        "NAME",
        "The network uplink, for a server without a node",
        |server| labels(server.domain.network.as_ref()),
        |server, text| set_label(&mut server.domain.network, text),
    ),
];

/// The options in the order used by `show` and by generated commands.
const PRINTED: [Field<ServerSpec>; FIELDS.len()] = arranged(&FIELDS, &["*", "route", "checker"]);

/// An option for one part of the failure domain. Validation is left to [`change`], whose error quotes the value.
const fn domain_part(
    flag: &'static str,
    value_name: &'static str,
    help: &'static str,
    get: super::Get<ServerSpec>,
    set: super::Set<ServerSpec>,
) -> Field<ServerSpec> {
    Field::new(flag, value_name, Kind::Text, help, get, set).check(|_| Ok(()))
}

fn values(value: Option<&str>) -> Vec<String> {
    Vec::from_iter(value.map(str::to_owned))
}

fn labels(label: Option<&Name>) -> Vec<String> {
    values(label.map(Name::as_str))
}

#[expect(clippy::unnecessary_wraps, reason = "it is the whole `set` of several options")]
fn set_text(value: &mut Option<String>, text: &str) -> Result<(), String> {
    *value = (!text.is_empty()).then(|| text.to_owned());
    Ok(())
}

fn set_label(value: &mut Option<Name>, text: &str) -> Result<(), String> {
    *value = if text.is_empty() { None } else { Some(parse_name(&trim_pasted(text).to_ascii_lowercase())?) };
    Ok(())
}

fn set_protocol(server: &mut ServerSpec, word: &str) -> Result<(), String> {
    let protocol = Protocol::ALL.into_iter().find(|known| known.as_str() == word);
    server.probe.protocol = protocol.ok_or_else(|| format!("the protocol must be one of {}", PROTOCOLS.join(", ")))?;
    Ok(())
}

fn set_status(server: &mut ServerSpec, text: &str) -> Result<(), String> {
    server.probe.status = match text.trim().parse() {
        Ok(status @ 100..=599) => Some(status),
        _ if text.is_empty() => None,
        _ => return Err("the HTTP status must be a number from 100 to 599".to_owned()),
    };
    Ok(())
}

fn parse_name(text: &str) -> Result<Name, String> {
    text.parse().map_err(|error: NameError| error.to_string())
}

fn host_name(text: &str) -> Result<&str, String> {
    let name = trim_pasted(text);
    if name.contains(|ch: char| ch == '/' || ch.is_whitespace()) {
        return Err("expected only a host name, such as web.example.com".to_owned());
    }
    Ok(name)
}

/// Trims surrounding whitespace and the trailing dot that DNS tools print.
pub fn trim_pasted(text: &str) -> &str {
    let text = text.trim();
    text.strip_suffix('.').filter(|rest| !rest.is_empty()).unwrap_or(text)
}

/// The server's routes, formatted for display.
pub fn routes(server: &ServerSpec) -> String {
    server.routes.iter().map(Name::as_str).collect::<Vec<_>>().join(", ")
}

/// Describes the probe: its protocol, its request and the expected response.
fn probe_line(server: &ServerSpec) -> Vec<Line> {
    let probe = &server.probe;
    let parts = [
        Some(probe.protocol.to_string()),
        probe.name.as_ref().map(|name| format!("as {name}")),
        probe.alpn.as_ref().map(|protocol| format!("for {protocol}")),
        probe.path.clone(),
        probe.status.map(|status| format!("expects status {status}")),
        probe.text.as_ref().map(|text| format!("contains {text:?}")),
    ];
    vec![("probe", parts.into_iter().flatten().collect::<Vec<_>>().join(", "))]
}

/// Describes the server's node, or its failure domain if it has no node.
fn place_line(server: &ServerSpec) -> Vec<Line> {
    let Some(node) = &server.node else { return vec![("domain", describe_domain(&server.domain))] };
    let local = server.local.as_ref().map_or_default(|local| format!(", which checks {local}"));
    let checker = if server.checker { ", a checker" } else { "" };
    vec![("node", format!("{node}{local}{checker}"))]
}

/// The default address for the node's local check of the service.
fn default_local(server: &ServerSpec) -> Option<String> {
    let (_, port) = server.address.as_ref()?.rsplit_once(':')?;
    Some(format!("127.0.0.1:{port}"))
}

/// The local address after a change that has no `--local` flag. It is derived from the server's address if the server
/// had no node before, or if the previous local address was also derived.
fn local_after(before: &ServerSpec, after: &ServerSpec) -> Option<String> {
    after.node.as_ref()?;
    let was_derived = before.local.is_some() && before.local == default_local(before);
    if was_derived || before.node.is_none() { default_local(after) } else { before.local.clone() }
}

/// Applies the flags of `add` or `set` to a server and returns the result.
pub fn change(name: &Name, before: &ServerSpec, given: &Given) -> Result<ServerSpec, Failure> {
    let mut server = before.clone();
    if before.node.is_none() && given.one("on").is_some_and(|node| !node.is_empty()) {
        // The server now uses its node's failure domain.
        server.domain = FailureDomain::default();
    }
    set_given(&FIELDS, given, &mut server).map_err(|invalid| Failure::usage(invalid.reason))?;
    if !given.has("local") {
        server.local = local_after(before, &server);
    }
    super::remove(&FIELDS, given, &mut server).map_err(|reason| {
        Failure::usage(format!("{name} {reason}")).hint(format!("See its routes: postroad health server show {name}"))
    })?;
    Ok(server)
}

/// The arguments that turn one server into another.
pub fn arguments(from: &ServerSpec, to: &ServerSpec) -> Vec<Argument> {
    // The local address is derived from the other options, so it needs a flag only if `to` overrides it.
    let local = if to.node.is_some() { local_after(from, to) } else { to.local.clone() };
    super::undo(&PRINTED, to, &ServerSpec { local, ..from.clone() })
}

/// The lines that `show` prints for a server.
pub fn lines(server: &ServerSpec) -> Vec<Line> {
    super::lines(&PRINTED, server)
}
