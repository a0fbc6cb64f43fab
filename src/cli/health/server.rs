//! `postroad health server add|set|list|show|remove`: manages the health-checked servers that clients connect to.

use clap::{Arg, Args, Subcommand};
use postroad_api::{
    Failure, Output, endpoint,
    types::{Server, ServerSpec},
};
use postroad_client::{
    options::{
        Given,
        server::{self, FIELDS},
    },
    plan::{Present, Wanted, carry_out, plan, present},
};
use postroad_cluster::id::Name;
use postroad_host::output::{
    format::{now, relative_time},
    table::Table,
};

use crate::cli::{
    Context,
    options::{self as arguments, Parsed, verbs},
    read,
    removal::Removal,
};

/// Manage health-checked servers
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad health server list")]
pub(super) struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Add a server for the nodes to probe, using the same protocol as its clients
    #[command(after_help = "Example: postroad health server add web-1 --address web-1.example.com:443 --probe https \
                      --path /health --on web-1 --route web\n\n\
                      The server does not have to run Postroad. If it does not, omit --on, describe its failure \
                      domain with --host, --power and --network, and set its --zone.")]
    Add {
        /// The server's name
        server: Name,
        #[command(flatten)]
        flags: Parsed<Add>,
    },
    /// Change a server, keeping the settings that you do not specify
    #[command(after_help = "Example: postroad health server set web-1 --address 192.0.2.7:443 --no-route beta\n\n\
                            To clear a setting, pass an empty value, as in --path=")]
    Set {
        /// The server's name
        server: Name,
        #[command(flatten)]
        flags: Parsed<Set>,
    },
    /// List server definitions (for their current states, use postroad health)
    #[command(after_help = "Example: postroad health server list")]
    List,
    /// Show a server's definition
    #[command(after_help = "Example: postroad health server show web-1")]
    Show {
        /// The server's name
        server: Name,
    },
    /// Remove a server from its routes and stop probing it
    #[command(after_help = "Example: postroad health server remove web-1 --yes")]
    Remove {
        /// The server's name
        server: Name,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug)]
struct Add;

impl arguments::Table for Add {
    fn arguments() -> Vec<Arg> {
        verbs::for_add(&FIELDS)
    }
}

#[derive(Debug)]
struct Set;

impl arguments::Table for Set {
    /// Lists the removal flags last in the help.
    fn arguments() -> Vec<Arg> {
        let mut all = verbs::for_add(&FIELDS);
        all.extend(FIELDS.iter().filter_map(arguments::removal));
        all
    }
}

impl Command {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::Add { server, flags } => add(context, server, flags),
            Verb::Set { server, flags } => set(context, server, flags),
            Verb::List => list(context),
            Verb::Show { server } => show(context, server),
            Verb::Remove { server, yes } => remove(context, server, *yes),
        }
    }
}

fn add(context: &Context, name: &Name, given: &Given) -> Result<Output, Failure> {
    let mut output = context.change(Wanted::Server(name, given))?;
    let server: Server = read(&output)?;
    let mut lines = vec![format!("added server {name}: {}", summary(&server.spec))];
    lines.extend(local_check(name, &server.spec));
    if server.spec.address.is_some() {
        lines.push(format!(
            "To see which nodes can reach it, wait a few seconds and run: postroad health explain {name}"
        ));
    }
    lines.push(format!("To undo: postroad health server remove {name} --yes"));
    output.human = lines.join("\n");
    Ok(output)
}

/// Summarizes how a server is probed and which routes it serves.
fn summary(spec: &ServerSpec) -> String {
    let Some(address) = &spec.address else {
        return "its node only probes other servers, and clients do not connect to it".to_owned();
    };
    let routes = server::routes(spec);
    let routes =
        if routes.is_empty() { "it is not in any route yet".to_owned() } else { format!("it serves {routes}") };
    let checker = if spec.checker { ", and its node is a checker" } else { "" };
    format!("other nodes probe {address} over {}, {routes}{checker}", spec.probe.protocol)
}

/// Describes the local check by the server's own node.
fn local_check(name: &Name, spec: &ServerSpec) -> Option<String> {
    let node = spec.node.as_ref()?;
    Some(match (&spec.local, &spec.address) {
        (Some(local), _) => {
            format!(
                "{node} checks the service locally at {local}. To use another address: postroad health server set \
                 {name} --local HOST:PORT"
            )
        }
        (None, Some(_)) => format!("{node} does not check the service locally"),
        (None, None) => return None,
    })
}

fn set(context: &Context, name: &Name, given: &Given) -> Result<Output, Failure> {
    let client = context.client()?;
    let before = present::server_to_change(&client, name)?;
    let steps = plan(Wanted::Server(name, given), &Present::from(before.clone()))?;
    let mut output = carry_out(&client, &steps)?;
    let server: Server = read(&output)?;
    output.human = if server.spec == before.spec {
        format!("server {name} is unchanged: {}", summary(&server.spec))
    } else {
        let lines = [
            Some(format!("updated server {name}: {}", summary(&server.spec))),
            local_check(name, &server.spec),
            Some(format!("To undo: postroad health server set {name}{}", flags(&server.spec, &before.spec))),
        ];
        lines.into_iter().flatten().collect::<Vec<_>>().join("\n")
    };
    Ok(output)
}

/// Formats the flags that change `from` into `to`.
fn flags(from: &ServerSpec, to: &ServerSpec) -> String {
    verbs::shell_arguments(&server::arguments(from, to))
}

fn list(context: &Context) -> Result<Output, Failure> {
    let (list, mut output) = context.call(endpoint::SERVER_LIST.request())?;
    let mut table = Table::new(["server", "address", "probe", "node", "zone", "routes", "added"]);
    for Server { name, spec, made, .. } in &list.servers {
        let dash = || "-".to_owned();
        let node = spec.node.clone().unwrap_or_else(dash);
        table.row([
            name.clone(),
            spec.address.clone().unwrap_or_else(dash),
            spec.probe.protocol.to_string(),
            if spec.checker { format!("{node}, checker") } else { node },
            spec.domain.zone.as_ref().map_or_else(dash, Name::to_string),
            server::routes(spec),
            relative_time(*made, now()),
        ]);
    }
    output.human = if table.is_empty() {
        "no servers yet. To add one: postroad health server add NAME --address HOST:PORT".to_owned()
    } else {
        table.render_whole(context.style)
    };
    Ok(output)
}

fn show(context: &Context, name: &Name) -> Result<Output, Failure> {
    let (Server { spec, made, .. }, mut output) = context.call(endpoint::SERVER_SHOW.request(name))?;
    let mut lines = vec![context.style.heading(name)];
    for (label, text) in server::lines(&spec).into_iter().chain([("added", relative_time(made, now()))]) {
        lines.push(format!("  {label:<8} {text}"));
    }
    lines.push(format!("To see which nodes can reach it: postroad health explain {name}"));
    output.human = lines.join("\n");
    Ok(output)
}

fn remove(context: &Context, name: &Name, yes: bool) -> Result<Output, Failure> {
    Removal::new("server", name.as_str()).confirm(
        context,
        yes,
        &format!("server {name} will be removed, and its routes will no longer send clients to it"),
    )?;
    let mut output = context.change(Wanted::NoServer(name))?;
    let server: Server = read(&output)?;
    output.human = format!(
        "removed server {name}\nTo add it again: postroad health server add {name}{}",
        flags(&ServerSpec::default(), &server.spec)
    );
    Ok(output)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        command: Command,
    }

    /// Applies command-line flags to a server.
    fn after(before: &ServerSpec, flags: &str) -> ServerSpec {
        let line = format!("server set web-1 {flags}");
        let Verb::Set { server, flags } = Line::parse_from(line.split_whitespace()).command.verb else {
            panic!("{line} is not a change");
        };
        server::change(&server, before, &flags).unwrap()
    }

    #[test]
    fn printed_flags_undo_the_change() {
        let specs = [
            "--address a:443",
            "--address a:443 --probe https --path /x --status 204 --contains ok --name web --route web --route beta",
            "--address a:853 --probe quic --alpn doq --zone nl --host h --power p --network n --route web",
            "--address a:443 --on web-1",
            "--address b:80 --on web-1 --local=",
            "--address b:80 --on web-1 --local 10.0.0.1:8080 --checker",
            "--on web-2 --checker",
        ]
        .map(|flags| after(&ServerSpec::default(), flags));
        for from in &specs {
            for to in &specs {
                assert_eq!(after(from, &flags(from, to)), *to, "{}", flags(from, to));
            }
            assert_eq!(after(&ServerSpec::default(), &flags(&ServerSpec::default(), from)), *from);
        }
    }

    #[test]
    fn local_check_defaults_to_port_of_address() {
        let web = after(&ServerSpec::default(), "--address web:443 --on web-1");
        assert_eq!(web.local.as_deref(), Some("127.0.0.1:443"));
        assert_eq!(after(&web, "--address web:8443").local.as_deref(), Some("127.0.0.1:8443"));
        let elsewhere = after(&web, "--local 10.0.0.1:80");
        assert_eq!(after(&elsewhere, "--address web:8443").local.as_deref(), Some("10.0.0.1:80"));
        assert_eq!(after(&web, "--on=").local, None);
    }

    #[test]
    fn normalizes_pasted_values() {
        let spec_with = |flags| after(&ServerSpec::default(), flags);
        for (pasted, plain) in [
            (
                "--address web.example.com.:443 --name web.example.com.",
                "--address web.example.com:443 --name web.example.com",
            ),
            ("--zone NL. --host Rack-1", "--zone nl --host rack-1"),
            ("--probe HTTPS", "--probe https"),
            ("--probe PostgreSQL", "--probe postgres"),
            ("--probe mariadb", "--probe mysql"),
        ] {
            assert_eq!(spec_with(pasted), spec_with(plain));
        }
    }

    #[test]
    fn printed_flags_round_trip_through_shell() {
        for text in ["all is well", "it's", "$(reboot)", "`id`;", "--yes", "[a]*", "é \"x\" !"] {
            let mut spec = ServerSpec::default();
            spec.probe.text = Some(text.to_owned());
            let shown = flags(&ServerSpec::default(), &spec);
            let script = format!("printf '%s\\n' server add web-1{shown}");
            let words = std::process::Command::new("/bin/sh").args(["-c", &script]).output().unwrap().stdout;
            let verb = Line::try_parse_from(String::from_utf8(words).unwrap().lines()).unwrap().command.verb;
            assert!(matches!(verb, Verb::Add { flags, .. } if flags.one("contains") == Some(text)), "{shown}");
        }
    }
}
