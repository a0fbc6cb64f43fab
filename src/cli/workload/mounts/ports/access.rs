//! Asks whether a port without an address is public or local, before a workload publishes it for the first time.
//!
//! A local port gets the address 127.0.0.1 in the definition, so hosts do not need to know the answers.

use std::{
    collections::BTreeSet,
    io::{self, BufRead as _, Read as _, Write as _},
};

use data_encoding::BASE64;
use postroad_api::{
    Failure, endpoint,
    types::{
        Definition, Workload,
        ports::{PortRange, without_address},
    },
};
use postroad_client::{
    Client,
    options::workload::Flags,
    plan::{
        draft::Draft,
        images::refusal,
        ports::{self, Answers},
        update,
    },
};
use postroad_cluster::workload::container::{ContainerSpec, mount::HostUse, port_access::PortAccess};
use postroad_core::level::Level;
use postroad_services::workload::docker::definition::{outline, published, with_local_ports};

use crate::cli::{from_console, passphrase};

/// How often a mistyped answer is asked for again.
const ATTEMPTS_MAX: usize = 3;

/// The most that is read of an answer, which is a single word.
const ANSWER_BYTES_MAX: u64 = 256;

/// Binds the draft's local ports, and stops at a port that nobody has decided on. The draft's mounts must be resolved,
/// because they determine whether it publishes any port. `written` is the definition before the ports of the ingress
/// were removed, or `None` if the command read no Compose files. `yes` does not answer the question.
pub(in crate::cli::workload) fn settle(
    client: &Client,
    draft: &mut Draft,
    written: Option<&Definition>,
    flags: &Flags,
    before: Option<&Workload>,
    yes: bool,
) -> Result<(), Failure> {
    let stored = before.map_or_default(|before| ports::answers(&before.spec));
    let Some((written, definition)) = written.zip(draft.definition.clone()) else {
        return require_no_new_answer(draft, &stored);
    };
    let mut answers = ports::merge(&stored, flags, &unaddressed(written))?;
    let is_adopted = before.and_then(|before| before.status.as_ref()).is_some_and(|status| status.original.is_some());
    let earlier = before.and_then(|before| before.spec.containers.as_ref());
    let publishes = |containers: Option<&ContainerSpec>| {
        is_adopted || containers.is_some_and(|containers| containers.host_uses.contains(&HostUse::Ports))
    };

    let mut undecided = unaddressed(&definition);
    undecided.retain(|port| publishes(draft.spec.containers.as_ref()) && port.access(&answers).is_none());
    if publishes(earlier) && !undecided.is_empty() {
        remove_already_public(client, draft, &bind(&definition, &answers)?, &mut undecided)?;
    }
    let undecided = PortRange::join(undecided);
    if !undecided.is_empty() {
        let question = ports::question(&undecided, draft.is_declared);
        // The console can only ask for confirmations.
        let may_prompt = !yes && passphrase::is_interactive() && !from_console::is_run_by_console();
        if draft.is_preview {
            draft.port_question = Some(question);
        } else {
            for range in &undecided {
                let access = if may_prompt { prompt(range) } else { None };
                let access = access.ok_or_else(|| refusal(std::slice::from_ref(&question)))?;
                answers.insert(range.to_string(), access);
            }
        }
    }

    let bound = bind(&definition, &answers)?;
    if bound != definition {
        draft.redefine(client, &bound, earlier)?;
        // The list is empty if no port needs to be free yet.
        if !draft.mounts.ports.is_empty() {
            draft.mounts.ports = published(&bound);
        }
    }
    store(client, draft, answers, &stored)
}

/// Gives each local port its address.
pub(super) fn bind(definition: &Definition, answers: &Answers) -> Result<Definition, Failure> {
    with_local_ports(definition, answers).ok_or_else(|| {
        Failure::refused("WORKLOAD_INVALID", "the project is too large to add an address to its local ports")
            .hint("Split it into several projects")
    })
}

fn unaddressed(definition: &Definition) -> BTreeSet<PortRange> {
    without_address(&outline(definition)["services"])
}

fn require_no_new_answer(draft: &Draft, stored: &Answers) -> Result<(), Failure> {
    if ports::answers(&draft.spec).iter().all(|(name, access)| stored.get(name) == Some(access)) {
        return Ok(());
    }
    Err(Failure::usage("--publish takes effect only when the project's files are deployed")
        .hint("Add --compose with the project's files"))
}

/// Removes the ports that the workload's current definition has on all addresses.
fn remove_already_public(
    client: &Client,
    draft: &Draft,
    definition: &Definition,
    undecided: &mut BTreeSet<PortRange>,
) -> Result<(), Failure> {
    let compared = update::compare(client, &draft.name, BASE64.encode(&definition.0))?;
    if let Some(public) = &compared.public_ports {
        undecided.retain(|port| !public.contains(&port.to_string()));
        return Ok(());
    }
    // A node of release 0.5.0 only reports whether a service's ports differ as a whole.
    let has_changed = |service: &str| {
        let mut own = compared.differences.iter().filter(|difference| difference.service == service);
        own.any(|difference| ["", "ports", "network_mode"].contains(&difference.key.as_str()))
    };
    undecided.retain(|port| !compared.is_same && (compared.differences.is_empty() || has_changed(port.service())));
    Ok(())
}

/// Returns `None` if the user does not answer.
fn prompt(range: &PortRange) -> Option<PortAccess> {
    let mut terminal = io::stderr();
    let choices = "  local   only programs on the host can connect\n  \
                   public  anyone who can reach the host can connect, even if its firewall blocks the port";
    writeln!(terminal, "The project publishes {range} without an address.\n{choices}").ok()?;
    for _ in 0..ATTEMPTS_MAX {
        write!(terminal, "Type local or public: ").ok()?;
        let mut line = String::new();
        io::stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut line).ok().filter(|bytes| *bytes > 0)?;
        if let Some(access) = PortAccess::parse(line.trim()) {
            return Some(access);
        }
    }
    None
}

/// Records the answers in the draft. Below format level 6, they only take effect in the definition.
fn store(client: &Client, draft: &mut Draft, mut answers: Answers, stored: &Answers) -> Result<(), Failure> {
    if answers != *stored && client.call(endpoint::NODE_LIST.request())?.0.level < Level(6) {
        if answers.values().any(|access| *access == PortAccess::Local) {
            draft.warnings.push(
                "the local ports are bound to 127.0.0.1, but the cluster cannot store that answer until its upgrade \
                 is confirmed, so the next deploy asks again"
                    .to_owned(),
            );
        }
        answers.clear();
    }
    if let Some(containers) = &mut draft.spec.containers {
        containers.port_access = answers;
    }
    Ok(())
}
