//! Workload options for the command, its environment, the allowed nodes and resource limits.

use postroad_api::{format::bytes, types::WorkloadSpec};
use postroad_cluster::workload::{
    limits::{NODES_MAX, VARIABLES_MAX},
    record::Limits,
};

use super::{
    Entry,
    values::{items, line, name_of, one, positive, put, quoted, size, words},
};
use crate::options::{Argument, Key, KeyKind, Kind, Line, ParameterKind, Removal, Rule, Section, SectionValues, Show};

pub(super) const OPTIONS: &[Entry] = &[
    Entry::new(
        "run",
        "COMMAND",
        Kind::Text,
        "The program's absolute path and its arguments, quoted as in a shell. For a container, it overrides the \
         image's command and does not need an absolute path",
        |spec| one(command(spec)),
        |spec, text| put(&mut spec.program.command, words(text)),
    )
    .rules(&[Rule::NeedsRestart])
    .show(Show::Lines(|spec| command(spec).map(|command| ("runs", command)).into_iter().collect()))
    .key(Key::new(
        "run",
        KeyKind::Words,
        "/srv/api --port 8080",
        "The program's absolute path and its arguments, quoted as in a shell or given as a list. It is required, \
         unless image or compose is set. For a container, it replaces the image's command.",
        "the program must stay in the foreground, and is restarted whenever it exits",
    )),
    Entry::new(
        "on",
        "NODE",
        Kind::List,
        "A node that may run the workload; repeat in order of preference. It is added to any nodes that are already \
         listed. `any` allows every node that runs workloads [default for a new workload: any, or the node with the \
         most free capacity if it has data]",
        |spec| if spec.on.is_empty() { vec![ANY.to_owned()] } else { spec.on.clone() },
        |spec, node| {
            match node {
                ANY => spec.on.clear(),
                _ if spec.on.iter().any(|known| known == node) => {}
                _ => spec.on.push(node.to_owned()),
            }
            Ok(())
        },
    )
    .removal(Removal {
        flag: "off",
        value_name: "NODE",
        help: "Remove this node from the workload's list of nodes; can be repeated",
        check: |_| Ok(()),
        key: |node| node,
        remove: remove_node,
    })
    // `--on any` empties the list, and a named node replaces `any`.
    .clear(|before, node| (node != ANY && !before.on.is_empty()).then(|| Argument::new("off", node)))
    .key(
        Key::new(
            "on",
            KeyKind::Items,
            "web-1, web-2",
            "The nodes that may run the workload, in order of preference, or any. If unset, it is any, and a workload \
             with data stays on the node that had the most free capacity.",
            "the program must already be installed on each of these nodes",
        )
        .read(nodes),
    )
    .parameter(
        "nodePriority",
        ParameterKind::List,
        "The nodes that may run it, starting with the primary; for enable, the default is all nodes",
    ),
    Entry::new(
        "env",
        "NAME=VALUE",
        Kind::List,
        "Set an environment variable; can be repeated. Anyone with read access to the console can see the value, so \
         use --secret-env for passwords",
        |spec| spec.program.environment.iter().map(|(name, value)| format!("{name}={value}")).collect(),
        set_variable,
    )
    .check(check_variable)
    .rules(&[Rule::NeedsRestart])
    .removal(Removal {
        flag: "no-env",
        value_name: "NAME",
        help: "Remove this environment variable; can be repeated",
        check: |_| Ok(()),
        key: name_of,
        remove: |spec, name| {
            spec.program.environment.remove(name).map(drop).ok_or_else(|| format!("has no variable {name}"))
        },
    })
    .show(Show::Values("variable"))
    .key(Key::new(
        "environment",
        KeyKind::Section(Section {
            values: SectionValues::Literal,
            entries_max: Some(VARIABLES_MAX),
            name: Some(|name| if name.contains('=') { Err("must not contain =".to_owned()) } else { Ok(()) }),
            join: |name, value| format!("{name}={value}"),
        }),
        "#GREETING = \"hello\"\n",
        "The program's environment variables. It inherits none from the node, and gets a standard PATH unless one is \
         set here.",
        "anyone with read access to the console can see these values, so passwords belong in [secret_env]",
    )),
    Entry::new(
        "memory",
        "SIZE",
        Kind::Text,
        "The memory limit of each replica, such as 512M or 1.5G [default: no limit]",
        |spec| one(spec.program.limits.memory_bytes),
        |spec, text| put(&mut spec.program.limits.memory_bytes, size(text)),
    )
    .rules(&[Rule::NeedsRestart])
    .show(Show::Lines(show_limits))
    .key(Key::new(
        "memory",
        KeyKind::TextOrNumber,
        "512M",
        "The memory limit of each replica, such as 512M. If unset, there is no limit.",
        "a limit keeps one workload from starving the others",
    )),
    Entry::new(
        "cpu",
        "PERCENT",
        Kind::Text,
        "The CPU limit of each replica, as a percentage of one core [default: no limit]",
        |spec| one(spec.program.limits.cpu_percent),
        |spec, text| put(&mut spec.program.limits.cpu_percent, positive(text)),
    )
    .rules(&[Rule::NeedsRestart])
    .key(Key::new(
        "cpu_percent",
        KeyKind::Number(1, 100_000),
        "150",
        "The CPU limit of each replica, as a percentage of one core. If unset, there is no limit.",
        "a limit keeps one workload from starving the others",
    )),
    Entry::new(
        "tasks",
        "COUNT",
        Kind::Text,
        "The maximum number of processes and threads in each replica [default: 15% of the host's tasks for a \
         process, and no limit for containers]",
        |spec| one(spec.program.limits.tasks),
        |spec, text| put(&mut spec.program.limits.tasks, positive(text)),
    )
    .rules(&[Rule::NeedsRestart])
    .key(Key::new(
        "tasks",
        KeyKind::Number(1, u32::MAX),
        "200",
        "The maximum number of processes and threads in each replica. If unset, a process gets 15% of its \
         host's tasks, like a systemd service, and containers have no limit.",
        "a limit keeps one workload from starving the others",
    )),
];

/// The value of `--on` that allows every node that runs workloads.
const ANY: &str = "any";

fn command(spec: &WorkloadSpec) -> Option<String> {
    (!spec.program.command.is_empty()).then(|| quoted(&spec.program.command))
}

fn remove_node(spec: &mut WorkloadSpec, node: &str) -> Result<(), String> {
    if spec.on.iter().all(|known| known != node) {
        return Err(format!("does not have {node} in its list of nodes"));
    }
    spec.on.retain(|known| known != node);
    Ok(())
}

fn nodes(text: &str) -> Result<Vec<String>, String> {
    let nodes = items(&text.to_ascii_lowercase());
    match nodes.len() {
        0 => Err("list the nodes, or write \"any\"".to_owned()),
        count if count > NODES_MAX => Err(format!("this list has {count} nodes, but the limit is {NODES_MAX}")),
        2.. if nodes.iter().any(|node| node == ANY) => Err("\"any\" cannot be combined with node names".to_owned()),
        _ => Ok(nodes),
    }
}

fn set_variable(spec: &mut WorkloadSpec, text: &str) -> Result<(), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    spec.program.environment.insert(name.to_owned(), value.to_owned());
    Ok(())
}

fn check_variable(text: &str) -> Result<(), String> {
    if text.starts_with('=') {
        return Err("the name before the = is missing".to_owned());
    }
    set_variable(&mut WorkloadSpec::default(), text)
}

fn show_limits(spec: &WorkloadSpec) -> Vec<Line> {
    let Limits { memory_bytes, cpu_percent, tasks } = spec.program.limits;
    let parts = [
        memory_bytes.map(|memory| format!("{} of memory", bytes(memory))),
        cpu_percent.map(|percent| format!("{percent} % of a core")),
        tasks.map(|tasks| format!("{tasks} tasks")),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    line("limits", (!parts.is_empty()).then(|| parts.join(", ")))
}
