//! Handlers that return the output (logs) of a workload's replicas on this host.

use std::time::{Duration, Instant};

use postroad_actors::ports::replica::{OutputPlace, TimedOutput, TimedOutputFuture};
use postroad_api::{compat::tolerant, endpoint, types::WorkloadOutput};
use postroad_cluster::{
    id::{Name, NodeId},
    printable::plain_line,
};
use postroad_core::time::WallTime;
use postroad_host::{api::exchange, output::errors::Failure};

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, OpenTo, Route, serve},
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::WORKLOAD_OUTPUT.pattern, &ApiState::workload_output).open_to(OpenTo::Operators),
    serve(endpoint::WORKLOAD_LAST_OUTPUT.pattern, &ApiState::workload_last_output).open_to(OpenTo::Operators),
];

/// How many log chunks one search request reads (2 MiB in total). The client continues with the next request.
const SEARCHED_CHUNKS_MAX: usize = 8;

/// When a search request stops reading further chunks. Another node waits one second for the response.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(200);

/// When a search request has enough matches. With one more chunk, the response is at most twice the chunk size.
const MATCH_BYTES_MAX: usize = 256 << 10;

/// Reads the log chunk at `place`, and keeps the lines that contain `text`, ignoring case. When reading backward, it
/// continues with earlier chunks until it reaches a limit or output that is older than `since`.
async fn search(
    read: impl Fn(OutputPlace) -> TimedOutputFuture,
    place: OutputPlace,
    text: &str,
    since: Option<WallTime>,
) -> Result<Option<TimedOutput>, String> {
    let started = Instant::now();
    let text = text.to_lowercase();
    let keep_matches = |timed: &mut TimedOutput| {
        if !timed.times.is_empty() && timed.times.iter().all(|time| *time < since) {
            timed.earlier = None;
        }
        let lines = timed.part.lines.drain(..).zip(timed.times.drain(..));
        let (lines, times) = lines.filter(|(line, _)| plain_line(line).to_lowercase().contains(&text)).unzip();
        timed.part.lines = lines;
        timed.times = times;
    };
    let is_backward = matches!(place, OutputPlace::Newest | OutputPlace::Before(_));
    let Some(mut found) = read(place).await? else { return Ok(None) };
    keep_matches(&mut found);
    for _ in 1..SEARCHED_CHUNKS_MAX {
        let bytes: usize = found.part.lines.iter().map(|line| line.len() + 1).sum();
        let may_continue = is_backward && bytes < MATCH_BYTES_MAX && started.elapsed() < SEARCH_TIMEOUT;
        let Some(cursor) = found.earlier.clone().filter(|_| may_continue) else { break };
        // On an error, return the matches so far. The client gets the error when it asks for the same chunk.
        let Ok(Some(mut earlier)) = read(OutputPlace::Before(cursor)).await else { break };
        keep_matches(&mut earlier);
        found.part.lines.splice(..0, earlier.part.lines);
        found.times.splice(..0, earlier.times);
        found.earlier = earlier.earlier;
    }
    Ok(Some(found))
}

impl ApiState {
    async fn workload_last_output(&self, call: &ApiRequest) -> ApiResult {
        let name: Name = call.parameter.parse().map_err(|error| Failure::usage(format!("{error}")))?;
        Ok(endpoint::WORKLOAD_LAST_OUTPUT.answer(&self.node.components().workload.last_output(&name).await))
    }

    /// Fetches a workload's last output from any node, for the leader's planner.
    pub(super) async fn fetch_last_output(&self, node: NodeId, workload: &Name) -> Option<Vec<String>> {
        let address = endpoint::WORKLOAD_LAST_OUTPUT.request(workload).call.address();
        let (status, body) = self.node.service()?.get_page(node, address).await.ok()?;
        tolerant::known(&exchange::parse(status, &body).ok()?.data).ok()
    }

    /// Returns the newest output. To page forward, pass a response's `position` as `after`, along with its `file`. To
    /// page backward, pass its `earlier` as `before`. With `search`, only matching lines are returned.
    async fn workload_output(&self, call: &ApiRequest) -> ApiResult {
        let name: Name = call.parameter.parse().map_err(|error| Failure::usage(format!("{error}")))?;
        let node = self.context().name.to_string();
        let filters = call.filters();
        let place = match (filters.get("before"), filters.number("after"), filters.get("file")) {
            ("", None, _) => OutputPlace::Newest,
            ("", Some(position), "") => OutputPlace::After(position),
            ("", Some(position), file) => OutputPlace::Following { file: file.to_owned(), position },
            (before, ..) => OutputPlace::Before(before.to_owned()),
        };
        let read = |place| self.node.components().workload.timed_output(&name, place);
        let output = match filters.get("search") {
            "" => read(place).await,
            text => search(read, place, text, filters.number("since").map(WallTime)).await,
        };
        match output {
            Ok(Some(timed)) => Ok(endpoint::WORKLOAD_OUTPUT.answer(&WorkloadOutput {
                node,
                position: timed.part.position,
                lines: timed.part.lines,
                times: timed.times,
                earlier: timed.earlier,
                file: Some(timed.file),
                has_gap: timed.has_gap,
            })),
            Ok(None) => {
                Err(Failure::not_found("LOGS_ABSENT", format!("no replica of {name} has written any logs on {node}"))
                    .hint(format!("See where it runs: postroad workload show {name}")))
            }
            Err(error) => Err(Failure::failed("LOGS_UNREADABLE", format!("{node} could not read the logs: {error}"))
                .hint("Check the disk that holds its data directory")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use postroad_actors::ports::replica::OutputPart;

    use super::*;

    /// Reads a log of 20 chunks. Chunk N was written at time N.
    fn read(place: OutputPlace) -> TimedOutputFuture {
        let number = if let OutputPlace::Before(cursor) = place { cursor.parse().unwrap() } else { 19_u64 };
        Box::pin(ready(Ok(Some(TimedOutput {
            part: OutputPart { position: number, lines: vec![format!("\x1b[31mERROR\x1b[0m {number}"), "ok".into()] },
            times: vec![Some(WallTime(number)); 2],
            earlier: number.checked_sub(1).map(|earlier| earlier.to_string()),
            ..TimedOutput::default()
        }))))
    }

    #[tokio::test]
    async fn search_returns_only_matches_and_reads_a_bounded_number_of_parts() {
        for (place, text, since, times, earlier) in [
            (OutputPlace::Newest, "Error 1", None, (12..20).collect(), Some("11")),
            (OutputPlace::Newest, "absent", None, Vec::new(), Some("11")),
            (OutputPlace::Newest, "error", Some(18), vec![17, 18, 19], None),
            (OutputPlace::Before("3".to_owned()), "error 1", None, vec![1], None),
            (OutputPlace::After(0), "error", None, vec![19], Some("18")),
        ] {
            let found = search(read, place, text, since.map(WallTime)).await.unwrap().unwrap();
            assert_eq!(found.times.iter().map(|time| time.unwrap().0).collect::<Vec<_>>(), times, "{text}");
            assert_eq!((found.part.lines.len(), found.earlier.as_deref()), (times.len(), earlier), "{text}");
        }
    }
}
