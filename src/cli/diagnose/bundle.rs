//! The support bundle that `diagnose --bundle` writes. It is plain JSON, so that users can review it before sending it.

use std::{
    env,
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::Path,
    process::{Command, Stdio},
};

use postroad_admin::model::diagnosis::{Diagnosis, Verdict};
use postroad_api::{
    endpoint, envelope,
    page::overview::{NodeCard, Overview},
};
use postroad_client::ssh::Target;
use postroad_core::collect::StableSort;
use postroad_host::output::{errors::Failure, shell::quoted_path};
use serde_json::{Map, Value, json};

use crate::cli::{Context, reach::on_host};

/// The configuration sections that describe how the node connects to the cluster. Other sections may contain a
/// password, for example in an alert command.
const SECTIONS: [&str; 7] = ["node", "listen", "relay", "domain", "link", "fabric", "log"];

/// The maximum number of nodes to fetch logs from. If more nodes have problems, they probably share a cause.
const LOGS_MAX: usize = 16;

/// Enough journal lines to cover several crashes and restarts.
const JOURNAL_LINES: &str = "2000";

/// The markers of an HTTP request line in the two log formats. These lines are omitted, because they contain a client's
/// address and a path that may be secret.
const REQUEST_MARKS: [&str; 2] = ["HTTP request client=", "\"message\":\"HTTP request\""];

/// Writes the report, this node's status, the logs of affected nodes, and information from the host.
pub(super) fn write(
    context: &Context,
    path: &Path,
    report: &Value,
    (fleet, diagnosis): (&Overview, &Diagnosis),
    warnings: &[String],
) -> Result<(), Failure> {
    let mut bundle = report.clone();
    bundle["status"] = context.send(endpoint::STATUS_SHOW.request())?.data;
    bundle["warnings"] = json!(warnings);
    let log = |card: &NodeCard| {
        // Skip unreachable nodes, because each request would have to time out.
        if let Some(silence) = &card.heard.silence {
            return json!({ "unreadable": silence });
        }
        let page = context.send(endpoint::RECENT_LOG.request().query("node", &card.name));
        page.map_or_else(|failure| json!({ "unreadable": failure.message }), |page| page.data)
    };
    bundle["logs"] =
        affected(fleet, diagnosis).map(|card| (card.name.clone(), log(card))).collect::<Map<_, _>>().into();
    finish(context, path, bundle)
}

/// Writes a bundle with only host information when the node is unreachable. Returns `failure` with a note on the file.
pub(super) fn write_without_node(context: &Context, path: &Path, mut failure: Failure) -> Failure {
    let bundle = json!({ "error": { "code": failure.code, "message": failure.message } });
    if let Err(unwritten) = finish(context, path, bundle) {
        return unwritten;
    }
    failure.message =
        format!("{}; the bundle {} contains only information from this host", failure.message, quoted_path(path));
    failure
}

/// Returns this node, then the relays that failed a check, then the other nodes that have a problem.
fn affected<'a>(fleet: &'a Overview, diagnosis: &Diagnosis) -> impl Iterator<Item = &'a NodeCard> {
    let rank = |card: &NodeCard| {
        let has_failed = diagnosis
            .checks
            .iter()
            .any(|check| check.verdict == Verdict::Failed && check.relay.as_ref() == Some(&card.name));
        let has_problem =
            card.current().is_none_or(|own| !own.alerts.is_empty() || own.ways.iter().any(|session| !session.up));
        [card.name == fleet.node, has_failed, has_problem].into_iter().position(|is| is)
    };
    let mut cards: Vec<_> = fleet.cards.iter().filter_map(|card| Some((rank(card)?, card))).collect();
    cards.stable_sort_by_key(|(rank, _)| *rank);
    cards.into_iter().map(|(_, card)| card).take(LOGS_MAX)
}

/// Collects the part of a bundle that is read directly from the host instead of through the node's API.
pub(super) fn collect_local(context: &Context) -> Value {
    let mut bundle = json!({});
    let unreadable = |reason: &str| json!({ "unreadable": reason });
    // With --node, this user may be unable to read the node's configuration.
    match context.load_config() {
        Ok(loaded) => {
            let settings = loaded.settings.into_iter();
            let shown =
                settings.filter(|setting| SECTIONS.contains(&setting.key.section) && !setting.key.kind.is_secret());
            let values = shown.filter_map(|setting| Some((setting.key.path(), json!(setting.value?.to_string()))));
            bundle["configuration"] = values.collect::<Map<_, _>>().into();
            bundle["data_directory"] =
                files(&loaded.config.node.data).unwrap_or_else(|error| unreadable(&error.to_string()));
        }
        Err(failure) => bundle["configuration"] = unreadable(&failure.code),
    }
    bundle["journal"] = journal().unwrap_or_else(|error| unreadable(&error.to_string()));
    bundle
}

/// Runs [`collect_local`] on a remote host.
fn collect_remote(target: &Target) -> Result<Value, Failure> {
    let ended = on_host::run(target, &["--json", "diagnose", "--host-part"], "")?;
    Ok(envelope::parse(200, &ended.stdout)?.data)
}

fn finish(context: &Context, path: &Path, mut bundle: Value) -> Result<(), Failure> {
    let part = match context.route()?.hosts().and_then(|hosts| hosts.client.target()) {
        Some(target) => collect_remote(target).unwrap_or_else(|failure| {
            let unreadable = json!({ "unreadable": failure.message });
            json!({ "configuration": unreadable, "journal": unreadable })
        }),
        None => collect_local(context),
    };
    for key in ["configuration", "data_directory", "journal"] {
        if let Some(value) = part.get(key) {
            bundle[key] = value.clone();
        }
    }
    create(path, format!("{bundle:#}\n").as_bytes()).map_err(|error| {
        Failure::failed("BUNDLE_UNWRITTEN", format!("cannot create {}: {error}", quoted_path(path)))
            .hint("Choose a new file in a writable directory")
    })
}

/// Lists the metadata of the node's data directory and its entries, without their content.
fn files(directory: &Path) -> io::Result<Value> {
    let describe = |file: fs::Metadata| {
        let mode = format!("{:o}", file.mode() & 0o7777);
        json!({ "bytes": file.len(), "mode": mode, "uid": file.uid(), "modified": file.mtime().saturating_mul(1_000) })
    };
    let mut found = Map::from_iter([(".".to_owned(), describe(fs::metadata(directory)?))]);
    for entry in fs::read_dir(directory)?.flatten() {
        // A temporary file may have been deleted in the meantime.
        found.extend(
            entry
                .metadata()
                .ok()
                .map(|metadata| (entry.file_name().to_string_lossy().into_owned(), describe(metadata))),
        );
    }
    Ok(found.into())
}

/// Reads the service's journal, which also covers earlier runs of the node.
fn journal() -> io::Result<Value> {
    let directories = env::var_os("PATH").unwrap_or_default();
    let mut programs = env::split_paths(&directories)
        .filter(|directory| directory.is_absolute())
        .map(|directory| directory.join("journalctl"));
    let program =
        programs.find(|path| path.is_file()).ok_or_else(|| io::Error::other("journalctl is not on the PATH"))?;
    let arguments = ["--unit", "postroad", "--lines", JOURNAL_LINES, "--output", "short-iso", "--no-pager"];
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let lines = text.lines().filter(|line| !REQUEST_MARKS.iter().any(|mark| line.contains(mark)));
    Ok(json!({ "lines": lines.collect::<Vec<_>>() }))
}

/// Creates the file with mode 0600, because it contains names and addresses. Removes it if the write fails.
fn create(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(bytes).inspect_err(|_| drop(fs::remove_file(path)))
}
