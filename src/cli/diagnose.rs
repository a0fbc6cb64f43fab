//! `postroad diagnose`: runs the incident checks and recommends next steps, as a report or a support bundle.

mod bundle;

use std::path::PathBuf;

use clap::Args;
use postroad_admin::{
    console::{
        grid::{self, CellStyle, Grid, cell},
        prose::wrap,
    },
    model::diagnosis::{self, Diagnosis, Verdict},
};
use postroad_api::{endpoint, page::overview::Overview};
use postroad_core::collect::StableSort;
use postroad_host::output::{errors::Failure, format::plural, result::Output, shell::quoted_path};
use serde_json::json;

use super::{Context, read};

/// Check the relays and the cluster, and recommend what to do
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad diagnose --bundle incident.json\n\n\
                        Checks each relay, including from the other nodes, and then the cluster as a whole. The \
                        report lists recommended steps, most urgent first, and the checks that did not pass. It \
                        contains names and addresses, but no secrets.\n\n\
                        The exit status is 0 even if a check fails. In scripts, use postroad status.")]
pub struct Command {
    /// Write a support bundle to a new JSON file: the report, recent logs and this node's network settings, without
    /// secrets
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
    /// Print only this host's part of a bundle (used by remote commands)
    #[arg(long, hide = true)]
    host_part: bool,
    /// Also show all checks, nodes, relays, actors and the control plane, and what would happen if a relay failed
    #[arg(short, long)]
    verbose: bool,
}

impl Command {
    /// Sends the requests and formats the responses.
    ///
    /// # Errors
    /// Fails if the node is unreachable or the bundle cannot be written.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        if self.host_part {
            return Ok(Output::new(bundle::collect_local(context), ""));
        }
        let overview = context.send(endpoint::OVERVIEW_PAGE.request()).map_err(|failure| match &self.bundle {
            Some(path) => bundle::write_without_node(context, path, failure),
            None => failure,
        })?;
        let control = context.send(endpoint::CONTROL_PAGE.request())?;
        let why = context.send(endpoint::EXPLAIN_PAGE.request())?;
        let actors = context.send(endpoint::ACTORS_PAGE.request().query("limit", "10"))?;
        let fleet: Overview = read(&overview)?;
        let diagnosis = diagnosis::diagnose(&fleet);
        let notes = diagnosis::notes(&fleet);
        let mut grids = findings(&fleet, &diagnosis, &notes);
        if self.verbose {
            let [checks, _] = grid::diagnosis::diagnosis(&diagnosis);
            grids.push(checks);
            // Omit the release column, which would get the table truncated at 100 columns. `node list` shows it.
            grids.extend(grid::overview(&fleet).into_iter().skip(1).map(|grid| grid.without(&["release"])));
            grids.extend(grid::control(&read(&control)?));
            grids.extend(grid::explain(&read(&why)?));
            grids.push(grid::actors(&read(&actors)?));
        } else {
            grids.push(
                Grid::default().line("To see all checks and measurements: postroad diagnose --verbose", CellStyle::Dim),
            );
        }
        let data = json!({
            "overview": overview.data,
            "control": control.data,
            "explain": why.data,
            "actors": actors.data,
            "diagnosis": diagnosis,
            "notes": notes,
        });
        let mut warnings = overview.warnings;
        for warning in control.warnings.into_iter().chain(why.warnings) {
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
        let mut human = grid::text(&grids, context.style);
        if let Some(path) = &self.bundle {
            bundle::write(context, path, &data, (&fleet, &diagnosis), &warnings)?;
            human = format!("{human}\n\nWrote the bundle to {}", quoted_path(path));
        }
        Ok(Output::new(data, human).warn(warnings))
    }
}

/// Renders the cluster's state, the recommended steps, the failed checks and the notes.
fn findings(fleet: &Overview, diagnosis: &Diagnosis, notes: &[String]) -> Vec<Grid> {
    let style = grid::overview::severity_style(fleet.severity);
    let head = wrap(&format!("{}: ", fleet.cluster), &fleet.sentence).into_iter().map(|line| cell(line).style(style));
    let [_, steps] = grid::diagnosis::diagnosis(diagnosis);
    let rank = |verdict| match verdict {
        Verdict::Failed => Some((0, "failed   ", CellStyle::Bad)),
        Verdict::Warning => Some((1, "warning  ", CellStyle::Warn)),
        Verdict::Unknown | Verdict::Ok => None,
    };
    let mut open: Vec<_> = diagnosis.checks.iter().filter_map(|check| Some((rank(check.verdict)?, check))).collect();
    open.stable_sort_by_key(|((rank, ..), _)| *rank);
    let lines = open.iter().flat_map(|((_, word, style), check)| {
        let relay = check.relay.as_ref().map_or_default(|relay| format!(" of {relay}"));
        let lines = wrap(word, &format!("{}{relay}: {}", check.check, check.finding));
        lines.into_iter().map(|line| cell(line).style(*style))
    });
    let count = |verdict| diagnosis.checks.iter().filter(|check| check.verdict == verdict).count() as u64;
    let unknown = match count(Verdict::Unknown) {
        0 => String::new(),
        unknown => format!(", and {unknown} could not run because a relay is not responding"),
    };
    let passed = format!("{} passed{unknown}.", plural(count(Verdict::Ok), "check"));
    let checks = Grid::new("Checks").lines(lines).line(passed, CellStyle::Plain);
    let mut grids = vec![Grid::default().lines(head), steps, checks];
    if !notes.is_empty() {
        grids.push(Grid::new("Notes").lines(notes.iter().flat_map(|note| wrap("- ", note)).map(cell)));
    }
    grids
}
