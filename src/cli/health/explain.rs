//! `postroad health explain`: explains a server's state.

use std::time::Duration;

use postroad_api::{
    endpoint,
    page::health::{Mesh, host_line},
    status::health::{ServerHealth, ServerState, Sight},
};
use postroad_cluster::{health::limits::CERTIFICATE_ENDS_SOON, id::Name, vote::Opinion};
use postroad_core::{collect::StableSort, time::WallTime};
use postroad_host::{
    config::keys::closest_match,
    output::{
        errors::Failure,
        format::{duration, relative_time},
        result::{Output, Style},
        table::Table,
    },
};
use serde_json::json;

use super::{format_missed, mark_if_stale, paint};
use crate::cli::Context;

pub(super) fn run(context: &Context, name: &Name) -> Result<Output, Failure> {
    let (page, output) = context.call(endpoint::HEALTH_PAGE.request())?;
    let Some(server) = page.servers.iter().find(|server| server.name == name.as_str()) else {
        let near = closest_match(name.as_str(), page.servers.iter().map(|server| server.name.as_str()));
        let near = near.map_or_else(String::new, |near| format!("; did you mean {near}?"));
        return Err(Failure::not_found("SERVER_UNKNOWN", format!("server {name} not found{near}"))
            .hint("To list the servers: postroad health"));
    };
    let mut data = json!({ "now": page.now, "judged_by": page.judged_by, "server": server });
    if let Some(age) = output.data.get("stale_seconds") {
        data["stale_seconds"] = age.clone();
    }
    Ok(Output { data, human: mark_if_stale(&text(&page, server, context.style), &output), ..output })
}

pub(super) fn text(page: &Mesh, server: &ServerHealth, style: Style) -> String {
    let address = server.address.as_deref().unwrap_or("no address");
    let since = server.since.map_or_else(String::new, |since| format!(" for {}", duration(page.now.since(since))));
    let mut lines = vec![format!("{} ({address}): {}{since}", style.heading(&server.name), paint(server.state, style))];
    let mut line = |word: &str, text: &str| lines.push(format!("  {word:<7} {text}"));
    if let Some(now) = server.failures_now() {
        line("now", &now);
    }
    if let Some(evidence) = &server.evidence {
        line("cause", evidence);
    }
    if let Some(clears) = &server.clears {
        line("outlook", clears);
    }
    if let Some(node) = &server.node {
        // MH-26. `no_data` is only set after minutes of silence, so its absence does not prove that the node is up.
        let no_data_note = if server.no_data { ": no data, because the agent is not responding" } else { "" };
        line("node", &format!("{node}{no_data_note}"));
    }
    if let Some(host) = &server.host {
        line("host", &host_line(host));
    }
    match server.routes.as_slice() {
        [] => line("routes", "none, so no clients are sent to this server"),
        routes if server.state <= ServerState::Blocked => {
            line("routes", &format!("{}: clients are sent to other servers for now", routes.join(", ")));
        }
        routes => line("routes", &routes.join(", ")),
    }
    lines.push(String::new());
    if server.probers.is_empty() {
        lines.push(explain_no_results(page, server));
        return lines.join("\n");
    }
    lines.push(format!("Not reached by {}, over {}:", format_missed(server), server.protocol));
    lines.push(matrix(page.now, page.rules.fresh, server, style));
    lines.extend(notes(page.now, server));
    lines.join("\n").trim_end().to_owned()
}

/// Explains why there are no probe results to show.
fn explain_no_results(page: &Mesh, server: &ServerHealth) -> String {
    match (&page.judged_by, &server.address) {
        (None, _) => "Probe results per node are unavailable, because the leader did not respond",
        (_, None) => "It has no address, so it is not probed",
        (_, Some(_)) => "Not probed yet. Probing starts a few seconds after a server is added",
    }
    .to_owned()
}

fn matrix(now: WallTime, fresh: Duration, server: &ServerHealth, style: Style) -> String {
    let mut table = Table::new(["from", "zone", "finds", "failing for", ">took", ">usually", "last error"]);
    let ms = |ms: Option<u32>| ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms"));
    let mut rows: Vec<(&String, &Sight)> = server.probers.iter().collect();
    // Sort probers that cannot reach the server first, and probers without data last.
    rows.stable_sort_by_key(|(_, sight)| sight.opinion.map_or(u8::MAX, |opinion| u8::from(opinion != Opinion::Missed)));
    for (name, sight) in rows {
        table.row([
            name.clone(),
            sight.zone.clone().unwrap_or_else(|| "-".to_owned()),
            if server.node.as_ref() == Some(name) {
                describe_local_check(sight, fresh)
            } else {
                describe_probe_result(sight)
            },
            sight.failing_since.map_or_else(|| "-".to_owned(), |since| duration(now.since(since))),
            ms(sight.took_ms),
            ms(sight.usual_ms),
            sight.error.clone().unwrap_or_default(),
        ]);
    }
    table.render(style)
}

/// Describes the local check by the server's own node, which does not count as a vote.
fn describe_local_check(sight: &Sight, fresh: Duration) -> String {
    let age = Duration::from_millis(sight.age_ms);
    if age > fresh {
        return format!("no data for {}", duration(age));
    }
    if sight.error.is_some() { "local check failing" } else { "runs" }.to_owned()
}

/// Summarizes a prober's result.
fn describe_probe_result(sight: &Sight) -> String {
    let found = match sight.opinion {
        None => return format!("no data for {}", duration(Duration::from_millis(sight.age_ms))),
        Some(Opinion::Missed) => return "not reached".to_owned(),
        Some(Opinion::Reached) => "reached",
        Some(Opinion::ReachedAgain) => "reached again",
        Some(Opinion::Unsure) => "one failure",
    };
    let notes = [(sight.lossy, ", lossy"), (sight.is_slow(), ", slow")];
    notes.into_iter().filter(|(applies, _)| *applies).fold(found.to_owned(), |text, (_, note)| text + note)
}

/// Returns the notes below the table: probers whose votes are ignored, and certificates that expire soon.
fn notes(now: WallTime, server: &ServerHealth) -> Vec<String> {
    let doubt = |(name, sight): (&String, &Sight)| Some(format!("Not counted: {name}, {}", sight.doubt.as_ref()?));
    let ignored_votes = server.probers.iter().filter_map(doubt);
    let ends = server.probers.values().filter_map(|sight| sight.certificate_ends).min();
    let ends = ends.filter(|ends| ends.since(now) < CERTIFICATE_ENDS_SOON);
    let ends = ends.map(|ends| format!("Its certificate expires {}. Renew it", relative_time(ends, now)));
    ignored_votes.chain(ends).collect()
}
