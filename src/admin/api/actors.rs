//! Handlers for inspecting this node's actors: `/api/actors`, which reads the registry, and the console's actor pages.

use postroad_api::endpoint;
use postroad_core::time::Clock as _;
use postroad_host::output::errors::Failure;
use postroad_runtime::journal::ReplayError;
use serde_json::{Value, json};

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, Route, data, serve},
    unknown,
};
use crate::model::{
    actor::{self, Facts},
    actors,
    query::decode,
    trace::subject_of,
    tree,
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::ACTOR_SHOW.pattern, &ApiState::actor_show),
    serve(endpoint::TREE_PAGE.pattern, &ApiState::tree_page),
    serve(endpoint::ACTORS_PAGE.pattern, &ApiState::actors_page),
    serve(endpoint::ACTOR_PAGE.pattern, &ApiState::actor_page),
    serve(endpoint::RECORDING_PAGE.pattern, &ApiState::recording_page),
];

/// How many events of an actor's journal are shown.
const JOURNAL_SHOWN: usize = 20;

impl ApiState {
    /// Returns the actor at a path, or all actors if the path is empty.
    async fn actor_show(&self, call: &ApiRequest) -> ApiResult {
        let directory = &self.context().registry;
        let path = call.parameter.as_str();
        if path.is_empty() {
            return Ok(data(directory.inspect()));
        }
        let view = directory.view(path).ok_or_else(|| {
            let known = directory.inspect();
            let paths = known.iter().map(|view| view.path.as_str());
            unknown("ACTOR_UNKNOWN", "actor", path, paths, "List the actors: GET /api/actors")
        })?;
        let state = directory.state(path);
        let journal = directory.journal(path, JOURNAL_SHOWN);
        Ok(data(json!({ "actor": view, "state": state, "journal": journal })))
    }

    async fn tree_page(&self, call: &ApiRequest) -> ApiResult {
        let directory = &self.context().registry;
        let query = &call.filters();
        let history = |path: &str| directory.view(path).map_or_default(|view| view.history);
        let mut page = tree::tree(self.context().name.as_str(), &self.rows(actors::window(query)), query, history);
        let names = self.local_names();
        for branch in &mut page.branches {
            branch.subject = subject_of(&branch.path, &names);
        }
        Ok(data(page))
    }

    async fn actors_page(&self, call: &ApiRequest) -> ApiResult {
        let directory = &self.context().registry;
        let query = &call.filters();
        let seconds = |path: &str| directory.view(path).map_or_default(|view| view.seconds);
        let mut page = actors::actors(self.context().name.as_str(), &self.rows(actors::window(query)), query, seconds);
        let names = self.local_names();
        for row in &mut page.rows {
            row.subject = subject_of(&row.actor.path, &names);
        }
        Ok(data(page))
    }

    async fn actor_page(&self, call: &ApiRequest) -> ApiResult {
        let path = &decode(&call.parameter);
        let query = call.filters();
        let context = self.context();
        let directory = &context.registry;
        let view = directory.view(path).ok_or_else(|| self.no_actor(path))?;
        let state_at = |number| directory.state_at(path, number);
        let max = query.number("messages").map_or(actor::MESSAGES, |max| max as usize).clamp(1, actor::MESSAGES_MAX);
        let mut facts = Facts {
            published: directory.state(path),
            messages: directory.journal(path, max).unwrap_or_default(),
            known: directory.replayable(path),
            ..Facts::default()
        };
        let before = |number: u64| state_at(number.checked_sub(1)?)?.ok();
        if let Some(number) = query.number("at") {
            let state = state_at(number).unwrap_or(Ok(Value::Null)).map_err(|error| error.to_string());
            facts.past = Some((number, state, before(number)));
            // The selected message may be older than the messages shown by default.
            if !facts.messages.iter().any(|message| message.number == number) {
                facts.messages = directory.journal(path, actor::MESSAGES_MAX).unwrap_or_default();
                let at = facts.messages.iter().position(|message| message.number >= number).unwrap_or(0);
                let first = at.saturating_sub(max / 2);
                facts.messages = facts.messages.split_off(first);
                facts.messages.truncate(max);
            }
        } else if let Some(after) = facts.published.as_ref().and_then(|published| published.after) {
            facts.before = before(after);
        }
        let mut page = actor::actor(context.name.as_str(), context.clock.wall(), view, facts);
        page.subject = subject_of(path, &self.local_names());
        Ok(data(page))
    }

    async fn recording_page(&self, call: &ApiRequest) -> ApiResult {
        let path = &decode(&call.parameter);
        let query = call.filters();
        let directory = &self.context().registry;
        let last = directory.replayable(path).map(|(_, last)| last).ok_or_else(|| self.no_actor(path))?;
        match directory.recording(path, query.number("at").unwrap_or(last)) {
            Some(Ok(recording)) => Ok(data(recording)),
            Some(Err(error @ ReplayError::Unknown { .. })) => Err(Failure::not_found(error.code(), error.to_string())),
            Some(Err(error)) => Err(Failure::refused(error.code(), error.to_string())),
            None => Err(self.no_actor(path)),
        }
    }

    pub(super) fn no_actor(&self, path: &str) -> Failure {
        let rows = self.context().registry.rows(1);
        let paths = rows.iter().map(|row| &*row.path);
        let hint =
            format!("List the actors: postroad top --limit 100. Only those on {} are included", self.context().name);
        unknown("ACTOR_UNKNOWN", "actor", path, paths, &hint)
    }
}
