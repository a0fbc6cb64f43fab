//! `postroad workload data`: shows where a workload's data is and how old its copy is, and deletes data that a node no
//! longer needs.

pub(super) mod fencing;
pub(super) mod follow;
pub(super) mod journals;
pub(super) mod kept;
pub(super) mod measure;
pub(super) mod promote;

use std::time::Duration;

use postroad_api::{
    Failure, Output, endpoint,
    format::{bytes, duration, plural, time_of_day},
    status::workload::{DataFault, DataStatus},
    types::{Workload, WorkloadDataOrder, WorkloadSpec},
};
use postroad_client::{
    options::workload::data::seconds,
    plan::{data, outcome::Outcome, present},
};
use postroad_cluster::{
    id::Name,
    printable::{printable, some},
    refusal::code,
    workload::container::mount::{Mount, MountKind},
};
use postroad_core::collect::Collect as _;
use postroad_host::output::{
    format::{now, relative_time},
    progress::ProgressOutput,
    result::Style,
};
use serde_json::json;

use crate::cli::{Context, confirm_by, read, segment};

fn mounts(spec: &WorkloadSpec, kind: MountKind) -> impl Iterator<Item = &Mount> {
    spec.containers.iter().flat_map(|containers| &containers.mounts).filter(move |mount| mount.kind == kind)
}

/// Lists all volumes and paths that hold a workload's data.
fn storage_locations(spec: &WorkloadSpec) -> String {
    let all = mounts(spec, MountKind::Data).map(Mount::storage).chain(spec.data.directories.clone()).collect_set();
    printable(&all.into_iter().collect::<Vec<_>>().join(", ")).into_owned()
}

/// Returns the message and hint for a workload that has no standby.
pub(super) fn describe_missing_standby(workload: &Workload) -> (String, String) {
    let name = &workload.name;
    match data::owner(workload).filter(|_| data::has_data(&workload.spec)) {
        Some(owner) => (
            format!("{name} has no standby: its data is only on {owner}"),
            format!("To add a standby: postroad workload set {name} --on NODE"),
        ),
        None if workload.spec.containers.is_some() => {
            (format!("{name} has no data"), format!("See its mounts: postroad workload show {name}"))
        }
        None => (
            format!("{name} has no data"),
            format!(
                "If the program stores data, specify the directory: postroad workload set {name} --data-in /srv/{name}"
            ),
        ),
    }
}

/// Returns the data status, or fails if the workload has no standby.
fn required(workload: &Workload) -> Result<&DataStatus, Failure> {
    data::status(workload).ok_or_else(|| {
        let (message, hint) = describe_missing_standby(workload);
        Failure::refused(code::DATA_NO_COPY.as_str(), message).hint(hint)
    })
}

pub(super) fn show(context: &Context, name: &Name) -> Result<Output, Failure> {
    let response = present::settled_workload(&context.client()?, name)?;
    let workload: Workload = read(&response)?;
    let Some(data) = data::status(&workload) else {
        let (message, hint) = describe_missing_standby(&workload);
        let places = storage_locations(&workload.spec);
        let places = if places.is_empty() { places } else { format!(", in {places}") };
        let owner = data::owner(&workload).filter(|_| !places.is_empty());
        let data =
            kept::with_fields(json!({ "owner": owner, "standby": null, "copy": null }), &response.data["status"]);
        let mut text = vec![format!("{message}{places}"), hint];
        let mut line = |word: &str, value: String| text.push(format!("  {word:<9} {value}"));
        kept::describe_all(&workload, context.style, &mut line);
        return Ok(Output { data, human: text.join("\n"), ..response });
    };
    let mut text = vec![context.style.heading(name)];
    let mut line = |word: &str, value: String| text.push(format!("  {word:<9} {value}"));
    line("data in", storage_locations(&workload.spec));
    describe(name, data, context.style, &mut line);
    if let Some(change) = &data.change {
        line("now", change.summary());
    }
    let every = duration(Duration::from_secs(data.copy_every_seconds));
    let pause = seconds(data.max_pause_ms);
    line("copies", format!("every {every}, with a pause of at most {pause} s (copies are not backups)"));
    let promotion = match data.promote_after_seconds.zip(data.max_loss_seconds) {
        Some((after, loss)) => {
            format!(
                "automatic after the owner has been unreachable for {after} s, if at most {loss} s of writes would be \
                 lost"
            )
        }
        None => format!("manual: postroad workload promote {name}"),
    };
    line("promotion", promotion);
    if let Some(ended) = &data.outcome {
        line("last", format!("{}: {}", relative_time(ended.ended, now()), ended.summary()));
    }
    kept::describe_all(&workload, context.style, &mut line);
    let status = &response.data["status"];
    let data = kept::with_fields(status["data"].clone(), status);
    Ok(Output { data, human: text.join("\n"), ..response })
}

/// Prints the lines that are shared with `workload show`.
pub(super) fn describe(name: &Name, data: &DataStatus, style: Style, line: &mut impl FnMut(&str, String)) {
    let node = |node: &String| {
        if data.is_unreachable(node) { format!("{node} ({})", style.bad("unreachable")) } else { node.clone() }
    };
    line("owner", node(&data.owner));
    let next = data.next_standby.as_ref().map(|next| format!("; {next} will replace it after receiving a copy"));
    match &data.standby {
        Some(standby) => line("standby", node(standby) + &next.unwrap_or_default()),
        None => line("standby", style.warning("none")),
    }
    if let Some(copy) = &data.copy {
        let age = format!("{} old", copy.age());
        let age = if data.is_stale { style.bad(format!("{age} (stale)")) } else { age };
        let taken = time_of_day(copy.taken);
        let files = plural(copy.files, "file");
        line(
            "copy",
            format!("{age}, taken at {taken}: {} in {files}, {} sent", bytes(copy.bytes), bytes(copy.sent_bytes)),
        );
        line("pause", format!("{} ms for the last copy", copy.pause_ms));
        if copy.differences > 0 {
            let files = plural(copy.differences, "file");
            line("problem", style.warning(format!("{files} differed in the last full comparison of the two hosts")));
        }
    } else if data.standby.is_some() {
        line("copy", style.warning(data.copy_summary()));
    }
    if let Some(no_standby) = data.why_copy_is_incomplete() {
        line("problem", style.warning(no_standby));
    }
    for link in &data.stray_links {
        line("problem", style.warning(link.summary()));
    }
    if let Some((standby, obstacle)) = data.standby.as_ref().zip(data.start_obstacle.as_ref()) {
        line("problem", style.warning(format!("{standby} would be unable to start it: {obstacle}")));
    }
    if let Some(sending) = data.sending.as_ref().filter(|sending| data.change.is_none() && sending.total_bytes > 0) {
        line("sending", format!("to {}: {}", sending.to, sending.progress()));
    }
    if data.is_doubted {
        line(
            "problem",
            style.warning(
                "the cluster was restored, so nothing starts until the hosts report which of them is the owner",
            ),
        );
    }
    for problem in &data.troubles {
        line("problem", style.warning(format!("{}: {}", problem.node, problem.reason)));
        if !data.is_set_back && problem.kind == DataFault::Lost && problem.node == data.owner {
            line(
                "next",
                "If the disk is not mounted, mount it. The workload will then start with no data loss".to_owned(),
            );
            let accept = format!("postroad workload promote {name} {}", data.owner);
            line("next", format!("If you replaced the files on purpose, for example on a new disk: {accept}"));
        }
        if problem.kind == DataFault::PauseTooShort {
            line("next", format!("To see how long a pause it needs: postroad workload check {name}"));
        }
    }
    if data.change.is_none()
        && data.promotable().is_some()
        && (data.is_unreachable(&data.owner) || data.loss().is_some())
    {
        let promotion_source =
            if data.is_set_back { "the standby's newer copy" } else { "the standby's copy and lose all newer writes" };
        line("next", format!("To continue from {promotion_source}: postroad workload promote {name}"));
    }
    if data.is_set_back && data.trouble_of(&data.owner).is_some() {
        line(
            "next",
            format!(
                "To accept its older files and lose all later writes: postroad workload promote {name} {}",
                data.owner
            ),
        );
    }
    for old in data.replaced.iter().filter(|old| !data.discarding.contains(&old.node)) {
        let since = relative_time(old.since, now());
        line("replaced", format!("{} was the owner until {since}, and still has its data", old.node));
        // If the owner's data is unavailable, a former owner may have the newest remaining data.
        if !data.is_doubted && data.loss().is_none() && !data.is_unreachable(&data.owner) {
            line(
                "next",
                format!(
                    "To delete that data, including any writes that were never copied: postroad workload data {name} \
                     --discard {}",
                    old.node
                ),
            );
        }
    }
    for discarding in &data.discarding {
        line("discard", format!("deletion is pending on {}", node(discarding)));
    }
}

/// Describes the owner and standby after the nodes of a workload with data have changed.
pub(super) fn introduction(workload: &Workload) -> Vec<String> {
    let Some((data, name)) = data::status(workload).zip(Some(&workload.name)) else { return Vec::new() };
    let owner = &data.owner;
    let Some(standby) = data.next_standby.as_ref().or(data.standby.as_ref()) else {
        return vec![format!("{owner} owns the data. There is no standby")];
    };
    let every = duration(Duration::from_secs(data.copy_every_seconds));
    let provided = some(mounts(&workload.spec, MountKind::Host).map(Mount::storage).collect_set());
    let mut lines = vec![format!(
        "{owner} owns the data. The standby {standby} gets a copy every {every}. For details: postroad workload data \
         {name}"
    )];
    let voters = workload.status.iter().flat_map(|status| &status.voters);
    let voters: Vec<&str> = voters.map(|voter| voter.relay.as_str()).collect();
    lines.push(fencing::describe_tradeoff(name.as_str(), &voters));
    lines.extend(
        (!provided.is_empty()).then(|| format!("These are not copied, so provide them on each host: {provided}")),
    );
    lines.push(format!(
        "A standby is neither failover nor an off-cluster backup. If {owner} is lost, promote the standby, which loses \
         all writes since the last copy: postroad workload promote {name}"
    ));
    lines
}

/// Describes where a removed workload's data remains.
pub(super) fn describe_leftovers(workload: &Workload) -> Vec<String> {
    let Some(owner) = data::owner(workload) else { return Vec::new() };
    if !data::has_data(&workload.spec) {
        return workload.status.iter().flat_map(kept::describe_leftovers).collect();
    }
    let mut lines = vec![format!("Its data remains on {owner}: {}", storage_locations(&workload.spec))];
    if let Some(data) = data::status(workload) {
        let standbys = data.standby.iter().chain(&data.next_standby);
        lines.extend(standbys.map(|node| format!("The copy on {node} remains in the same locations")));
        let previous_owners = data.replaced.iter().map(|old| &old.node);
        lines.extend(
            previous_owners.map(|node| format!("The data on the former owner {node} remains in the same locations")),
        );
    }
    lines.extend(workload.status.iter().flat_map(kept::describe_leftovers));
    lines
}

pub(super) fn discard(context: &Context, name: &Name, node: &str, yes: bool) -> Result<Output, Failure> {
    let client = context.client()?;
    let before: Workload = read(&present::settled_workload(&client, name)?)?;
    let data = required(&before)?;
    let places = storage_locations(&before.spec);
    // Check that the node exists, so that the prompt does not describe a mistyped name as a standby.
    client.send(endpoint::NODE_SHOW.request(segment(node)?))?;
    let whose = match data.replaced.iter().find(|old| old.node == node) {
        Some(_) => "It is a former owner, so anything written there after its last copy exists nowhere else",
        None => "This is its copy of the data",
    };
    let what = format!("{node} will delete all data of {name} in {places}. {whose}");
    // The cluster also rejects this, but do not rely on that after the user has confirmed.
    if data.owner == node {
        return Err(Failure::refused(
            code::DATA_IN_THE_WAY.as_str(),
            format!("cannot discard the data of {name} on {node}, because that node is the owner"),
        )
        .hint(format!("To see which other nodes have data: postroad workload data {name}")));
    }
    confirm_by(node, yes, &printable(&what))?;
    let order = WorkloadDataOrder::Discard { node: node.to_owned() };
    let response = client.send(endpoint::WORKLOAD_DATA_ORDER.with(name, &order))?;
    ProgressOutput::new(context.style, context.global.json).line(printable(&format!("deleting the data on {node}")));
    let (outcome, view) = data::await_discard(&client, response, node)?;
    let data = data::status(&view.workload);
    let human = if outcome == Outcome::Done {
        format!("deleted the data of {name} on {node}: {places}")
    } else {
        let problem = data.and_then(|data| data.trouble_of(node)).map(|problem| problem.reason.as_str());
        let unreachable = data.filter(|data| data.is_unreachable(node)).map(|_| "it is unreachable");
        let why = unreachable.or(problem).map_or_default(|why| format!(": {why}"));
        format!(
            "{node} has not deleted its data yet{why}\nThe deletion is still pending. Check its progress: postroad \
             workload data {name}"
        )
    };
    Ok(outcome.mark(Output { human, ..view.answer }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_with_replaced_files_can_keep_them() {
        let lost = json!({ "owner": "a", "standby": "b", "copy": {}, "troubles": [{ "node": "a", "kind": "lost" }] });
        let data: DataStatus = serde_json::from_value(lost).unwrap();
        let mut lines = Vec::new();
        describe(&"shop".parse().unwrap(), &data, Style::default(), &mut |_: &str, value: String| lines.push(value));
        assert!(lines.iter().any(|line| line.ends_with("postroad workload promote shop a")), "{lines:?}");
    }
}
