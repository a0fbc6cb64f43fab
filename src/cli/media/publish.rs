//! `postroad media publish|restore`: publishes a table, and shows the changes, the namespaces that move, and the
//! balancers that have received it.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use postroad_admin::{console::grid::media::refusals, model::media::is_own_status};
use postroad_api::{
    endpoint,
    status::media::AgentStatus,
    types::{MediaChange, MediaPublish, MediaVersion},
};
use postroad_cluster::{
    id::Name,
    media::{namespace::Namespace, placement::RelayState, view::BalancerReport},
    printable::some,
};
use postroad_host::output::{errors::Failure, result::Output, table::Table};
use serde_json::json;

use super::{
    diff::{self, Move},
    status,
};
use crate::cli::Context;

/// How long to wait for the balancers. A connected balancer takes a fraction of a second.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(4);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn run(context: &Context, request: &MediaPublish) -> Result<Output, Failure> {
    // Read the namespaces first, because they move as soon as the table is published.
    let in_use = leader_status(context).map(|status| status.namespaces);
    let (MediaChange { before, after }, mut output) = context.call(endpoint::MEDIA_PUBLISH.with(request))?;
    let previous = before.as_ref().map(|before| before.version);
    let before = before.unwrap_or_default();
    let Some(after) = after else {
        let human = format!("No changes: {} already contains this table", before.version);
        return Ok(Output { data: json!({ "changed": false, "version": previous }), human, ..output });
    };
    let changes = match previous {
        Some(_) => diff::table_changes(&before.table, &after.table),
        None => vec![format!("initial table, with media relays {}", some(after.table.relays.keys().map(Name::as_str)))],
    };
    let moves = in_use.map(|in_use| diff::moves(&before, &after, &in_use));
    output.data = json!({ "changed": !request.dry_run, "before": previous, "changes": changes, "moves": moves });
    let heading = if request.dry_run {
        "Dry run, so nothing was published. The changes would be".to_owned()
    } else {
        format!("Published {}", after.version)
    };
    let mut lines = vec![format!("{heading}:\n  {}", changes.join("\n  "))];
    lines.extend(previous.map(|_| describe_moves(context, moves.as_deref(), request.dry_run)));
    output.warnings.extend(warnings(&before, &after, request.dry_run));
    if !request.dry_run {
        let Rollout { arrived, missing, problems } = Rollout::wait(context, &after);
        lines.extend((!arrived.is_empty()).then(|| format!("Active on {}", some(arrived.iter().map(Name::as_str)))));
        if !missing.is_empty() {
            let missing = some(missing.iter().map(Name::as_str));
            output.warnings.push(format!("not yet confirmed by {missing}. To check: postroad media status"));
        }
        lines.extend(previous.map(|version| format!("To undo: postroad media restore {version} --reason TEXT")));
        output.warnings.extend(problems);
        output.data["version"] = json!(after.version);
        output.data["balancers"] = json!({ "arrived": arrived, "missing": missing });
    }
    Ok(Output { human: lines.join("\n"), ..output })
}

/// Warns about changes that are valid but usually unintended.
fn warnings(before: &MediaVersion, after: &MediaVersion, is_dry_run: bool) -> impl Iterator<Item = String> {
    let old = &before.table;
    let new = &after.table;
    let dropped = some(old.balancers.difference(&new.balancers).map(Name::as_str));
    let untried = some(new.relays.keys().filter(|relay| !new.shares_relay(old, relay)).map(Name::as_str));
    let starred = some(
        new.pins
            .keys()
            .chain(new.prefix_pins.keys())
            .map(Namespace::as_str)
            .filter(|namespace| namespace.ends_with('*')),
    );
    let all = [
        (
            new.balancers.is_empty(),
            "this table lists no balancer nodes. Add at least one, such as balancers = [\"web-1\"]".to_owned(),
        ),
        (!dropped.is_empty(), format!("with this table, new requests are rejected on {dropped}")),
        (
            is_dry_run && !untried.is_empty(),
            format!("no balancer has tested the address and certificate of {untried} yet"),
        ),
        (
            new.relays.values().all(|relay| relay.drain),
            "draining has no effect, because all media relays are drained; they keep their namespaces".to_owned(),
        ),
        (
            !starred.is_empty(),
            format!(
                "the * in {starred} is a literal character, not a wildcard. List prefixes under [prefix_pins], \
                 without the *"
            ),
        ),
    ];
    all.into_iter().filter_map(|(applies, warning)| applies.then_some(warning))
}

/// Returns the relays that a balancer cannot reach, each with a warning.
fn unreachable_relays(balancer: &Name, report: &BalancerReport) -> impl Iterator<Item = (Name, String)> {
    let down = report.relays.iter().filter(|(_, health)| health.state == RelayState::Down);
    down.map(move |(relay, health)| {
        (relay.clone(), format!("{balancer} cannot reach media relay {relay}: {}", health.reason))
    })
}

fn leader_status(context: &Context) -> Option<AgentStatus> {
    status(context).ok().map(|(status, _)| status).filter(|status| !is_own_status(status))
}

fn describe_moves(context: &Context, moves: Option<&[Move]>, is_dry_run: bool) -> String {
    let verb = if is_dry_run { "would move" } else { "move" };
    let Some(moves) = moves else { return format!("The leader did not report which namespaces {verb}") };
    if moves.is_empty() {
        return format!("None of the namespaces reported by the balancers {verb}");
    }
    let mut table = Table::new(["namespace", ">viewers", "from", "to", "reason"]);
    for Move { namespace, from, to, viewers, reason } in moves {
        let to = to.as_ref().map_or("none", Name::as_str);
        table.row([namespace.as_str(), &viewers.to_string(), from.as_str(), to, reason]);
    }
    format!("These namespaces {verb}:\n{}", table.render(context.style).trim_end())
}

/// The progress of a version's rollout.
struct Rollout {
    arrived: Vec<Name>,
    missing: Vec<Name>,
    /// What the balancers rejected or cannot reach, and why.
    problems: Vec<String>,
}

impl Rollout {
    /// Waits until every balancer has received the version and a confirmation, and has probed every relay.
    fn wait(context: &Context, published: &MediaVersion) -> Self {
        let deadline = Instant::now() + ARRIVAL_TIMEOUT;
        loop {
            let status = leader_status(context).unwrap_or_default();
            let reports = || {
                status
                    .balancers
                    .iter()
                    .filter(|balancer| !balancer.is_silent)
                    .filter_map(|balancer| Some((&balancer.name, balancer.report.as_ref()?)))
            };
            let has_version = |name: &Name| {
                reports().any(|(reporter, report)| reporter == name && report.version >= Some(published.version))
            };
            let (arrived, missing): (Vec<_>, Vec<_>) = published.table.balancers.iter().cloned().partition(has_version);
            let is_ready = |report: &BalancerReport| {
                report.age_ms.is_some() && report.relays.len() == published.table.relays.len()
            };
            let is_done = missing.is_empty() && reports().all(|(_, report)| is_ready(report));
            if is_done || Instant::now() >= deadline {
                let by_relay: BTreeMap<_, _> =
                    reports().flat_map(|(name, report)| unreachable_relays(name, report)).collect();
                let refusals = reports().flat_map(|(name, report)| refusals(name.as_str(), report));
                let problems = by_relay.into_values().chain(refusals).collect();
                return Self { arrived, missing, problems };
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
