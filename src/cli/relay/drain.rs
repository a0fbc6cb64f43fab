//! `postroad relay drain|resume|force-disconnect`: takes a relay out of service, moves its flows, and returns it to
//! service.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use clap::Args;
use postroad_api::{
    endpoint,
    status::relays::{CircuitLoad, DrainView, Relay, RelayState, Relays},
};
use postroad_cluster::{refusal::Kind, relays::drain::Phase};
use postroad_core::time::WallTime;
use postroad_host::output::{
    errors::Failure,
    format::{self, plural},
    progress::ProgressOutput,
    result::Output,
};
use serde_json::json;

use crate::cli::{Context, confirm, read, segment, token};

/// The interval for polling the drain's progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The arguments of `relay drain`.
#[derive(Debug, Args)]
pub(super) struct Drain {
    /// The relay's name
    name: String,
    /// Start the drain without waiting for it to finish
    #[arg(long)]
    no_wait: bool,
    /// How long to show progress, such as 90s or 5min. The drain continues afterwards
    #[arg(long, value_name = "TIME", default_value = "11min", value_parser = token::lifetime)]
    wait: Duration,
    /// Do not ask for confirmation, even if no other relay is ready
    #[arg(long)]
    yes: bool,
}

impl Drain {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        let name = segment(&self.name)?;
        let (before, _) = context.call(endpoint::RELAY_LIST.request())?;
        let other = before.list.iter().any(|relay| relay.state == RelayState::Ready && relay.name != name);
        let drains = before.list.iter().any(|relay| relay.name == name && relay.drain.is_some());
        if !other && !drains {
            confirm(
                self.yes,
                &format!(
                    "links will not accept new connections until {name} is resumed, because it is the only ready relay"
                ),
            )?;
        }
        let (begun, mut output) = context.call(endpoint::RELAY_DRAIN.request(name))?;
        let undo = format!("To undo: postroad relay resume {name}");
        let progress = ProgressOutput::new(context.style, context.global.json);
        if begun.connected == Some(false) || self.no_wait {
            let already = if begun.changed { "is draining" } else { "was already draining" };
            output.human = format!(
                "{name} {already}: new connections use other relays, and open connections are moved\n\
                 {undo}\n\
                 To see its progress: postroad relay show {name}"
            );
            return Ok(output);
        }
        progress
            .line(format!("{name} no longer accepts new connections; moving its circuits and lanes to other relays"));
        let watched = self.watch(context, &progress, DrainProgress::new(name, &before))?;
        let warnings = std::mem::take(&mut output.warnings);
        let data = json!({
            "id": begun.id,
            "name": name,
            "changed": begun.changed,
            "over": watched.is_finished,
            "moved": watched.moved,
            "flows_left": watched.left,
            "took_ms": watched.elapsed.as_millis() as u64,
        });
        let human = format!("{}\n{undo}", watched.describe());
        let exit = (!watched.is_finished).then_some(Kind::TimedOut);
        Ok(Output { exit, ..Output::new(data, human).warn(warnings) })
    }

    /// Polls the drain and prints what has moved, until the relay is empty or the wait times out.
    fn watch(
        &self,
        context: &Context,
        progress: &ProgressOutput,
        mut watched: DrainProgress,
    ) -> Result<DrainProgress, Failure> {
        let client = context.client()?;
        let request = endpoint::RELAY_LIST.request();
        let until = Instant::now() + self.wait;
        context.block_on(async {
            loop {
                let relays: Relays = read(&client.fetch(&request).await?)?;
                watched.update(&relays, progress);
                if watched.is_finished || Instant::now() >= until {
                    progress.end_progress();
                    return Ok(watched);
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        })
    }
}

/// The observed progress of a drain.
struct DrainProgress {
    name: String,
    started: Instant,
    elapsed: Duration,
    /// The circuits that were last seen on the relay, with their flows.
    remaining_circuits: BTreeMap<String, CircuitLoad>,
    /// The relay's initial number of flows, as far as the nodes had reported.
    flows: u64,
    moved: Vec<CircuitLoad>,
    left: u64,
    is_finished: bool,
    /// The last progress line. When output is piped, a line is only printed if it has changed.
    last_line: String,
}

impl DrainProgress {
    fn new(name: &str, before: &Relays) -> Self {
        let remaining_circuits = before.circuits.iter().filter(|circuit| circuit.relay.as_deref() == Some(name));
        Self {
            name: name.to_owned(),
            started: Instant::now(),
            elapsed: Duration::ZERO,
            remaining_circuits: remaining_circuits.map(|circuit| (circuit.circuit.clone(), circuit.clone())).collect(),
            flows: before.list.iter().find(|relay| relay.name == name).and_then(|relay| relay.flows).unwrap_or(0),
            moved: Vec::new(),
            left: 0,
            is_finished: false,
            last_line: String::new(),
        }
    }

    fn update(&mut self, relays: &Relays, story: &ProgressOutput) {
        self.elapsed = self.started.elapsed();
        for circuit in &relays.circuits {
            let here = circuit.relay.as_deref() == Some(self.name.as_str());
            if here {
                self.remaining_circuits.insert(circuit.circuit.clone(), circuit.clone());
            } else if self.remaining_circuits.remove(&circuit.circuit).is_some() {
                story.line(format!("  {}", moved(circuit)));
                self.moved.push(circuit.clone());
            }
        }
        let relay: Option<&Relay> = relays.list.iter().find(|relay| relay.name == self.name);
        let Some(drain) = relay.and_then(|relay| relay.drain.as_ref()) else {
            // An operator resumed the relay in the meantime.
            self.is_finished = true;
            return;
        };
        let Some(progress) = &drain.progress else { return };
        self.left = progress.flows;
        self.flows = self.flows.max(progress.flows);
        self.is_finished = progress.phase == Phase::Over;
        let (share, left) = self.progress();
        story.progress(share, &format!("{left}{}", progress.phase.as_str()));
        let step = format!("  {} left, {}", plural(self.left, "flow"), progress.phase.as_str());
        if !self.is_finished && self.left > 0 && step != self.last_line {
            if !story.is_terminal() {
                story.line(&step);
            }
            self.last_line = step;
        }
    }

    /// Returns the completed fraction, and text for the remaining flows once the nodes have reported them.
    fn progress(&self) -> (f64, String) {
        match self.flows {
            0 => (if self.is_finished { 1.0 } else { 0.0 }, String::new()),
            flows => {
                (1.0 - self.left as f64 / flows as f64, format!("{} of {} left, ", self.left, plural(flows, "flow")))
            }
        }
    }

    fn describe(&self) -> String {
        let seconds = format!("{:.1} s", self.elapsed.as_secs_f64());
        let moved = plural(self.moved.iter().map(|circuit| circuit.flows).sum(), "flow");
        if !self.is_finished {
            return format!(
                "{} {} on {} after {seconds}; the drain continues\n\
                 To disconnect them: postroad relay force-disconnect {}",
                plural(self.left, "flow"),
                if self.left == 1 { "remains" } else { "remain" },
                self.name,
                self.name
            );
        }
        match self.moved.len() {
            0 if self.flows > 0 => {
                format!("{} is drained: {} left it in {seconds}", self.name, plural(self.flows, "flow"))
            }
            0 => format!("{} is drained: no circuit had to move ({seconds})", self.name),
            1 => format!("{} is drained: 1 circuit with {moved} moved in {seconds}", self.name),
            count => format!("{} is drained: {count} circuits with {moved} moved in {seconds}", self.name),
        }
    }
}

/// Formats a circuit, such as `web and db: 12 flows by par`.
pub(super) fn pair(circuit: &CircuitLoad) -> String {
    format!("{} via {}", flows(circuit), circuit.relay.as_deref().unwrap_or("no relay"))
}

/// Formats a circuit that left the relay, such as `web and db: 12 flows moved to par`.
fn moved(circuit: &CircuitLoad) -> String {
    match circuit.relay.as_deref() {
        Some(relay) => format!("{} moved to {relay}", flows(circuit)),
        None => format!("{} left the relay, but no other relay has taken over yet", flows(circuit)),
    }
}

fn flows(circuit: &CircuitLoad) -> String {
    let [one, other] = &circuit.between;
    let flows = if circuit.flows == 1 { "1 flow".to_owned() } else { format!("{} flows", circuit.flows) };
    format!("{one} and {other}: {flows}")
}

/// Formats a drain for `relay show`.
pub(super) fn describe(drain: &DrainView, now: WallTime) -> String {
    let since = format::relative_time(drain.since, now);
    let is_finished = drain.progress.as_ref().is_some_and(|progress| progress.phase == Phase::Over);
    let ends = if is_finished {
        "complete".to_owned()
    } else {
        format!("remaining flows will be disconnected {}", format::relative_time(drain.ends, now))
    };
    let unheard = match drain.unheard.as_slice() {
        [] => String::new(),
        names => format!("; no report yet from {}", names.join(", ")),
    };
    format!("  drain    started {since}, {ends}{unheard}")
}

pub(super) fn resume(context: &Context, name: &str) -> Result<Output, Failure> {
    let (done, mut output) = context.call(endpoint::RELAY_RESUME.request(segment(name)?))?;
    output.human = if done.changed {
        format!("{name} is back in service\nTo undo: postroad relay drain {name}")
    } else {
        format!("{name} is already in service")
    };
    Ok(output)
}

pub(super) fn disconnect(context: &Context, name: &str, yes: bool) -> Result<Output, Failure> {
    confirm(yes, &format!("flows that could not be moved off {name} will be disconnected from it immediately"))?;
    let (done, mut output) = context.call(endpoint::RELAY_DISCONNECT.request(segment(name)?))?;
    output.human = if done.changed {
        format!(
            "{name} is disconnecting its remaining flows, which cannot be undone\n\
             To use the relay again: postroad relay resume {name}"
        )
    } else {
        format!("{name} has already disconnected its remaining flows")
    };
    Ok(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_circuit_that_left_is_shown_with_its_new_relay() {
        let between = ["web".to_owned(), "db".to_owned()];
        let mut circuit = CircuitLoad { between, circuit: "1".to_owned(), relay: Some("ams".to_owned()), flows: 50 };
        assert_eq!(moved(&circuit), "web and db: 50 flows moved to ams");
        circuit.flows = 1;
        assert_eq!(moved(&circuit), "web and db: 1 flow moved to ams");
        circuit.relay = None;
        assert_eq!(moved(&circuit), "web and db: 1 flow left the relay, but no other relay has taken over yet");
    }

    #[test]
    fn reports_flows_on_lanes_even_if_no_circuit_moved() {
        let watched = DrainProgress { flows: 1, is_finished: true, ..DrainProgress::new("fra", &Relays::default()) };
        assert_eq!(watched.describe(), "fra is drained: 1 flow left it in 0.0 s");
    }

    #[test]
    fn progress_is_unknown_until_nodes_have_reported() {
        let mut watched = DrainProgress::new("fra", &Relays::default());
        assert_eq!(watched.progress(), (0.0, String::new()));
        watched.flows = 50;
        watched.left = 20;
        assert_eq!(watched.progress(), (0.6, "20 of 50 flows left, ".to_owned()));
        watched.flows = 0;
        watched.left = 0;
        watched.is_finished = true;
        assert_eq!(watched.progress(), (1.0, String::new()), "an idle relay is drained");
    }
}
