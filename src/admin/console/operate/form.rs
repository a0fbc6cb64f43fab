//! An operation's form for one subject, and the conversion of its submitted values into a command line.

use std::collections::BTreeMap;

use postroad_api::types::WorkloadSpec;
use postroad_client::options::workload::{TABLE, data::has_data};
use postroad_cluster::printable::shell_word;
use postroad_host::output::errors::Failure;

use super::{
    catalog::{Operation, Preview, Subject},
    inputs::{Description, Input, InputKind},
};
use crate::model::query::decode;

/// The value of `--on` that empties a workload's list of nodes.
const ANY_NODE: &str = "any";

/// The options that do not apply to a workload with data, because only the data's owner can run it.
const STATELESS_OPTIONS: [&str; 4] = ["replicas", "mode", "unordered", "failback"];

/// The submitted form values. Unlike a `Query`, they may repeat a key, and empty values are kept.
#[derive(Debug, Default)]
pub(crate) struct Values(Vec<(String, String)>);

impl Values {
    pub(crate) fn parse(text: &str) -> Self {
        let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
        Self(pairs.map(|(key, value)| (decode(key), decode(value).trim().to_owned())).collect())
    }

    /// The first value of a key, or an empty string if the key is missing.
    pub(crate) fn get(&self, key: &str) -> &str {
        self.0.iter().find(|(known, _)| known == key).map_or("", |(_, value)| value)
    }

    /// The values of an input, or `None` if the browser did not submit it.
    fn of_input(&self, input: &Input) -> Option<Vec<String>> {
        let sent: Vec<&str> = self.0.iter().filter(|(key, _)| key == input.id).map(|(_, text)| text.as_str()).collect();
        let first = sent.first()?;
        let values = match input.kind {
            InputKind::Words | InputKind::Nodes => sent.iter().flat_map(|text| text.split_whitespace()).collect(),
            _ if first.is_empty() => Vec::new(),
            _ => vec![*first],
        };
        Some(values.into_iter().map(str::to_owned).collect())
    }
}

/// A command's arguments, without the binary's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Words(pub(crate) Vec<String>);

impl Words {
    /// Adds a flag with its value, as a person would type them.
    pub(crate) fn push_flag(&mut self, flag: &str, value: &str) {
        // As a separate word, this value would be lost or parsed as the next flag.
        if value.is_empty() || value.starts_with('-') {
            self.0.push(format!("--{flag}={value}"));
        } else {
            self.0.extend([format!("--{flag}"), value.to_owned()]);
        }
    }

    /// Adds a positional argument. Rejects values that would be parsed as a flag.
    pub(crate) fn push_positional(&mut self, value: &str) -> Result<(), Failure> {
        if value.starts_with('-') {
            return Err(Failure::usage(format!("{value:?} cannot begin with a hyphen")));
        }
        self.0.push(value.to_owned());
        Ok(())
    }

    pub(crate) fn of_command(command: &str) -> Self {
        Self(command.split(' ').map(str::to_owned).collect())
    }

    /// The full command line, quoted for a shell.
    pub(crate) fn line(&self) -> String {
        let words: Vec<String> = self.0.iter().map(shell_word).collect();
        format!("postroad {}", words.join(" "))
    }
}

#[derive(Debug)]
pub(crate) struct Form {
    pub(crate) operation: &'static Operation,
    pub(crate) description: &'static Description,
    /// The subject's name, if it has one.
    pub(crate) of: String,
    /// A value that changes whenever the subject does, so that a stale form is rejected.
    pub(crate) stamp: String,
    /// The subject's current values, by input ID. Only changed values are passed to the command.
    pub(crate) present: BTreeMap<&'static str, Vec<String>>,
}

/// The current values of a workload's options, as shown in a form. Options that cannot apply are omitted.
pub(crate) fn current_values(spec: &WorkloadSpec, ids: &[&str]) -> BTreeMap<&'static str, Vec<String>> {
    let mut present = BTreeMap::new();
    for field in TABLE.iter().filter(|field| ids.contains(&field.flag)) {
        let mut values = (field.get)(spec);
        if values.is_empty() && STATELESS_OPTIONS.contains(&field.flag) && has_data(spec) {
            continue;
        }
        if values.is_empty() && !field.default.is_empty() {
            values.push(field.default.to_owned());
        }
        if field.flag == "on" {
            values.retain(|node| node != ANY_NODE);
        }
        present.insert(field.flag, values);
    }
    present
}

impl Form {
    /// The inputs that apply to the subject.
    pub(crate) fn inputs(&self) -> impl Iterator<Item = &Input> {
        let applies = |input: &&Input| !self.operation.edits_workload || self.present.contains_key(input.id);
        self.description.inputs.iter().filter(applies)
    }

    /// The operation's command for these values.
    pub(crate) fn command(&self, values: &Values) -> Result<Words, Failure> {
        self.words(self.operation.command, self.operation.flags, self.operation.fields, values)
    }

    pub(crate) fn preview(&self, preview: &Preview, values: &Values) -> Result<Words, Failure> {
        self.words(preview.command, preview.flags, preview.fields, values)
    }

    fn words(&self, command: &str, flags: &[&str], fields: &[&str], values: &Values) -> Result<Words, Failure> {
        let mut words = Words::of_command(command);
        if self.operation.subject.has_name() {
            words.push_positional(&self.of)?;
        } else if let Subject::Setting(name) = self.operation.subject {
            words.push_positional(name)?;
        }
        for input in self.description.inputs.iter().filter(|input| fields.contains(&input.id)) {
            if let Some(given) = values.of_input(input) {
                self.add_input(&mut words, input, &given)?;
            }
        }
        words.0.extend(flags.iter().copied().map(str::to_owned));
        Ok(words)
    }

    fn add_input(&self, words: &mut Words, input: &Input, given: &[String]) -> Result<(), Failure> {
        let Some(flag) = &input.flag else {
            return given.iter().try_for_each(|value| words.push_positional(value));
        };
        match self.present.get(input.id) {
            Some(present) if present == given => return Ok(()),
            // `--on` appends to the list, so clear the list first to get the form's order.
            Some(_) if input.kind == InputKind::Nodes => words.push_flag(flag, ANY_NODE),
            Some(_) if given.is_empty() => words.push_flag(flag, ""),
            _ => {}
        }
        for value in given {
            if input.kind == InputKind::Switch {
                words.0.push(format!("--{flag}"));
            } else {
                words.push_flag(flag, value);
            }
        }
        Ok(())
    }

    /// Rejects values that were entered for an earlier state of the subject.
    pub(crate) fn check_stamp(&self, values: &Values) -> Result<(), Failure> {
        if values.get("stamp") == self.stamp {
            return Ok(());
        }
        let subject = if self.of.is_empty() { "the target" } else { &self.of };
        Err(Failure::refused("PLAN_STALE", format!("{subject} has changed since this form was opened"))
            .hint("Nothing was changed. Reopen the form to see the current state"))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::catalog, *};

    fn form(operation: &'static Operation, inputs: &[(&'static str, bool, InputKind)]) -> Form {
        let input = |(id, is_flag, kind): &(&'static str, bool, InputKind)| Input {
            id,
            flag: is_flag.then(|| (*id).to_owned()),
            kind: kind.clone(),
            ..Input::default()
        };
        let description = Description { about: String::new(), inputs: inputs.iter().map(input).collect() };
        let description = Box::leak(Box::new(description));
        Form { operation, description, of: "shop".to_owned(), stamp: "7".to_owned(), present: BTreeMap::new() }
    }

    fn line(form: &Form, sent: &str) -> Result<String, String> {
        form.command(&Values::parse(sent)).map(|words| words.line()).map_err(|failure| failure.code.into_owned())
    }

    #[test]
    fn command_includes_only_changed_options() {
        let inputs =
            [("mode", true, InputKind::Text), ("on", true, InputKind::Nodes), ("failback", true, InputKind::Text)];
        let mut form = form(&catalog::AVAILABILITY, &inputs);
        let mut spec = WorkloadSpec { on: vec!["ams".to_owned(), "fra".to_owned()], ..WorkloadSpec::default() };
        spec.policy.failback_delay_seconds = Some(300);
        form.present = current_values(&spec, catalog::AVAILABILITY.fields);
        for (sent, expected) in [
            ("", ""),
            ("mode=strict&on=&on=ams&on=fra&failback=300", ""),
            ("mode=available&on=&on=ams&on=fra", " --mode available"),
            ("on=&on=fra&on=ams", " --on any --on fra --on ams"),
            ("on=", " --on any"),
            ("failback=", " --failback="),
            ("run=%2Fbin%2Fsh&config=x", ""),
        ] {
            assert_eq!(line(&form, sent), Ok(format!("postroad workload set shop{expected}")), "{sent}");
        }
    }

    #[test]
    fn workload_with_data_has_no_inputs_for_replicas() {
        let mut form = form(&catalog::AVAILABILITY, &["replicas", "mode", "on"].map(|id| (id, true, InputKind::Text)));
        for (directories, expected) in [(vec![], "replicas mode on"), (vec!["/srv/shop".to_owned()], "on")] {
            let mut spec = WorkloadSpec::default();
            spec.data.directories = directories;
            form.present = current_values(&spec, catalog::AVAILABILITY.fields);
            assert_eq!(form.inputs().map(|input| input.id).collect::<Vec<_>>().join(" "), expected);
        }
    }

    #[test]
    fn form_values_cannot_inject_flags() {
        let moving = form(&catalog::MOVE, &[("to", false, InputKind::Node)]);
        assert_eq!(line(&moving, "to=fra").as_deref(), Ok("postroad workload move shop fra"));
        assert_eq!(line(&moving, "to=--cancel"), Err("USAGE".to_owned()));
        let restoring = form(&catalog::RESTORE, &[("at", true, InputKind::Text)]);
        let words = restoring.command(&Values::parse("at=--yes")).unwrap();
        assert_eq!(words.0, ["workload", "restore", "shop", "--at=--yes"]);
        let words = restoring.command(&Values::parse("at=1+hour+ago&at=x&yes=on")).unwrap();
        assert_eq!(words.0, ["workload", "restore", "shop", "--at", "1 hour ago"]);
    }

    #[test]
    fn data_deletion_forms_never_skip_confirmation() {
        let discarding = form(&catalog::DISCARD_DATA, &[("discard", true, InputKind::Node)]);
        assert_eq!(line(&discarding, "discard=fra&yes=on").as_deref(), Ok("postroad workload data shop --discard fra"));
        let releasing = form(&catalog::RELEASE_COPIES, &[]);
        assert_eq!(line(&releasing, "yes=on").as_deref(), Ok("postroad workload data shop --release"));
    }

    #[test]
    fn rejects_form_with_stale_stamp() {
        let form = form(&catalog::STOP, &[]);
        assert!(form.check_stamp(&Values::parse("stamp=7")).is_ok());
        for stale in ["", "stamp=6"] {
            assert_eq!(form.check_stamp(&Values::parse(stale)).unwrap_err().code, "PLAN_STALE");
        }
    }
}
