//! Selects each subcommand's flags from the workload option table.

use clap::{Arg, ArgAction};
use postroad_client::options::{
    Given, Rule, arranged,
    workload::{Flags, REMOVAL_ORDER, TABLE},
};

use crate::cli::options::{Parsed, Table, argument, removal};

/// The help headings and their flags. The first three cover what most users need.
#[rustfmt::skip]
const HEADINGS: [(&str, &[&str]); 9] = [
    ("What to run", &["compose", "image", "run", "build", "push"]),
    ("How to reach it", &["url", "port", "service"]),
    ("Where to run it", &["on", "replicas"]),
    ("Variables, secrets and limits", &[
        "variables", "require-variables", "allow-missing", "env", "env-file", "secret-env", "secret-file", "memory",
        "cpu", "tasks",
    ]),
    ("Health", &[
        "health", "health-tcp", "health-command", "health-interval", "health-timeout", "health-threshold",
        "health-start-period", "prove-after",
    ]),
    ("Containers", &["kind", "link", "mount", "publish", "host", "tie", "loopback"]),
    ("Data", &["data-in", "copy-every", "max-pause", "keep-earlier", "promote-after", "max-loss"]),
    ("Traffic", &["from", "protocol", "request-buffer", "reserved"]),
    ("Processes", &["user", "group", "workdir", "stop-signal", "reload-signal"]),
];

/// The heading for all other options.
const DEFAULT_HEADING: &str = "Failover and updates";

/// The heading for flags that control prompting and waiting.
pub(super) const COMMAND_HEADING: &str = "This command";

/// The `adopt` options that `check` also accepts.
pub(super) const ADOPTION_FLAGS: [&str; 3] = ["service", "port", "url"];

fn under_headings(mut arguments: Vec<Arg>) -> Vec<Arg> {
    let mut sorted = Vec::new();
    for (heading, flags) in HEADINGS {
        for flag in flags {
            let index = arguments.iter().position(|argument| argument.get_id() == *flag);
            sorted.extend(index.map(|index| arguments.remove(index).help_heading(heading)));
        }
    }
    sorted.extend(arguments.into_iter().map(|argument| argument.help_heading(DEFAULT_HEADING)));
    sorted
}

/// The flags that control what is read and uploaded from this machine. They are not options, because they are not part
/// of the workload's spec.
#[derive(Debug)]
pub(in crate::cli) struct Sending;

impl Table for Sending {
    fn arguments() -> Vec<Arg> {
        let mut arguments = sending_arguments();
        // This option overrides the key of a file.
        arguments.extend(TABLE.iter().filter(|field| field.flag == "variables").map(argument));
        arguments
    }
}

fn sending_arguments() -> Vec<Arg> {
    let switch = |name: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue);
    vec![
        switch("build").help(
            "Build the images on this machine and upload them. Builds the project's images, or --image from the \
             Dockerfile in the current directory",
        ),
        switch("push").help("Upload the images from this machine's Docker. Only missing layers are transferred"),
        Arg::new("allow-missing").long("allow-missing").value_name("NAME,...").action(ArgAction::Append).help(
            "Update a Compose project although these variables or env_file files no longer supply a value, or mounted \
             files that Git ignores are missing at these paths; separate them with commas",
        ),
    ]
}

impl Parsed<Sending> {
    /// Adds these flags to the flags from a file.
    pub(in crate::cli) fn add_to(&self, mut flags: Flags) -> Flags {
        if self.has("variables") {
            flags.set_variables(&self.paths("variables"));
        }
        for value in self.values("allow-missing") {
            flags = flags.with("allow-missing", value);
        }
        for flag in ["build", "push"] {
            if self.has(flag) {
                flags = flags.with(flag, "");
            }
        }
        flags
    }
}

/// All options.
#[derive(Debug)]
pub(super) struct Add;

impl Table for Add {
    fn arguments() -> Vec<Arg> {
        under_headings(TABLE.iter().map(argument).chain(sending_arguments()).collect())
    }
}

/// All options. The help hides those that `adopt` rejects.
#[derive(Debug)]
pub(super) struct Adopt;

impl Table for Adopt {
    fn arguments() -> Vec<Arg> {
        under_headings(
            TABLE.iter().map(|field| argument(field).hide(field.rules.contains(&Rule::NeedsRestart))).collect(),
        )
    }
}

/// The `add` options that affect how a project differs from Compose. Some also apply to an adoption.
#[derive(Debug)]
pub(super) struct Check;

impl Table for Check {
    fn arguments() -> Vec<Arg> {
        const PROJECT_FLAGS: [&str; 7] = ["on", "replicas", "mode", "mount", "publish", "env", "variables"];
        let mut arguments = Vec::new();
        for field in &TABLE {
            if field.flag == "compose" {
                arguments.push(argument(field).conflicts_with_all(["container", "project"]));
            } else if ADOPTION_FLAGS.contains(&field.flag) {
                arguments.push(argument(field));
            } else if PROJECT_FLAGS.contains(&field.flag) {
                arguments.push(argument(field).requires("compose"));
            } else if field.flag == "env-file" {
                // Compose users try this flag, and should get the same advice as from `add`.
                arguments.push(argument(field).requires("compose").hide(true));
            }
        }
        arguments.into_iter().map(|argument| argument.help_heading("Before add or adopt")).collect()
    }
}

/// All options, followed by their removal flags.
#[derive(Debug)]
pub(super) struct Set;

impl Table for Set {
    fn arguments() -> Vec<Arg> {
        let mut arguments = Add::arguments();
        let fields = arranged(&TABLE, REMOVAL_ORDER);
        arguments.extend(fields.iter().filter_map(removal).map(|argument| argument.help_heading("Removing values")));
        arguments
    }
}

impl<T> Parsed<T> {
    pub(super) fn flags(&self) -> Flags {
        Given::clone(self).into()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use clap::{Args as _, FromArgMatches as _};
    use postroad_api::types::{Workload, WorkloadSpec};
    use postroad_client::options::workload::{
        command_line, lines,
        undo::{advice, command},
    };
    use postroad_cluster::{
        id::Name,
        workload::container::{ContainerSpec, PinnedImage},
    };

    use super::*;

    /// Parses arguments of `workload set`.
    pub(in crate::cli::workload) fn parse(words: impl Iterator<Item = String>) -> Option<Flags> {
        let parser = Parsed::<Set>::augment_args(clap::Command::new("set")).no_binary_name(true);
        Some(Parsed::<Set>::from_arg_matches(&parser.try_get_matches_from(words).ok()?).ok()?.flags())
    }

    /// Applies arguments of `workload set` to a spec.
    fn apply(words: impl Iterator<Item = String>, name: &Name, spec: &mut WorkloadSpec) -> Option<()> {
        parse(words)?.change(name, spec).ok()
    }

    fn spec(line: &str) -> WorkloadSpec {
        let mut spec = WorkloadSpec::default();
        let flags = line.split(' ').map(str::to_owned);
        apply(flags, &"api".parse().unwrap(), &mut spec).unwrap_or_else(|| panic!("{line}"));
        spec
    }

    #[test]
    fn help_lists_the_ten_most_common_flags_first() {
        let flags: Vec<String> = Add::arguments().iter().map(|argument| argument.get_id().to_string()).collect();
        assert_eq!(flags[..10].join(" "), "compose image run build push url port service on replicas");
        assert!(HEADINGS.iter().flat_map(|(_, named)| *named).all(|named| flags.iter().any(|flag| flag == named)));
    }

    #[test]
    fn a_change_during_a_rollout_is_undone_by_a_rollback_to_the_proven_revision() {
        let workload = |run: &str, revision: u32| -> Workload {
            let rollout = serde_json::json!({
                "id": revision, "state": "proving", "revision": revision, "fallback": 1, "is_manual_rollback": false,
                "began": 0, "since": 0, "has_failed": false, "is_dismissed": false,
            });
            let spec = spec(&format!("--on any --run {run}"));
            let workload = serde_json::json!({
                "name": "api", "spec": spec, "made": 0, "changed": 1, "rollouts": [rollout], "as_of": 9,
            });
            serde_json::from_value(workload).unwrap()
        };
        let before = workload("/srv/b", 2);
        assert_eq!(advice(&before, &workload("/srv/c", 3)).unwrap(), "postroad workload rollback api 1");
        let undo = advice(&before, &workload("/srv/b --stop-timeout 9", 2)).unwrap();
        assert_eq!(undo, "postroad workload set api --stop-timeout=");
    }

    #[test]
    fn printed_commands_round_trip_through_a_shell() {
        let name: Name = "api".parse().unwrap();
        let plain = spec("--run /srv/a --on any");
        for text in ["a b", "a\nb", "$(echo x)", "`echo x`", "it's \"so\"", "-x", "#", "~", "*", "a;b", "\\", "!", ""] {
            let mut odd = plain.clone();
            odd.program.command = vec![format!("/srv/{text}"), text.to_owned()];
            odd.program.environment = [(format!("{text}N"), text.to_owned())].into();
            let added = command_line(&name, &odd).replace(" add ", " set ");
            let [back, forth] = [(&plain, &odd), (&odd, &plain)].map(|(to, from)| command(&name, to, from).unwrap());
            for (line, from, to) in [(added, &plain, &odd), (back, &odd, &plain), (forth, &plain, &odd)] {
                let script = line.replacen("postroad workload set api", r"printf '%s\0'", 1);
                let words = std::process::Command::new("sh").args(["-c", &script]).output().unwrap().stdout;
                let words = String::from_utf8(words).unwrap();
                let mut changed = from.clone();
                assert_eq!(
                    apply(words.split_terminator('\0').map(str::to_owned), &name, &mut changed),
                    Some(()),
                    "{line}"
                );
                assert_eq!(&changed, to, "{line}");
            }
        }
    }

    #[test]
    fn every_setting_can_be_set_shown_exported_and_cleared() {
        let name: Name = "api".parse().unwrap();
        let plain = spec("--run /srv/a --on any");
        for (setting, shown) in [
            ("--user www", "user www"),
            ("--group 33", "group 33"),
            ("--workdir /srv", "workdir /srv"),
            ("--env-file=-/etc/a.env", "env file -/etc/a.env"),
            ("--stop-signal SIGQUIT", "stop SIGQUIT, then"),
            ("--reload-signal SIGHUP", "reload SIGHUP"),
            ("--restart-delay 7", "restart 7 s after a failure"),
            ("--restart-delay-max 9", "up to 9 s"),
            ("--port 80 --health /up", "health GET /up"),
            ("--port 80 --health-tcp", "a connection to port 80"),
            ("--health-command /bin/true", "health /bin/true"),
            ("--port 80 --health-interval 7", "every 7 s"),
            ("--port 80 --health-timeout 7", "timeout 7 s"),
            ("--port 80 --health-threshold 7", "threshold 7"),
            ("--port 80 --health-start-period 7", "start period 7 s"),
            ("--prove-after 0", "healthy for 0 s"),
            ("--protocol h2c", "protocol HTTP/2"),
            ("--reserved on", "reserved an overloaded relay"),
            ("--secret-file db", "secret db as the file db"),
            ("--secret-file db=key.pem", "secret db as the file key.pem"),
            ("--secret-env PASSWORD=db", "secret db as the variable PASSWORD"),
            ("--secret-env web:PASSWORD=db", "secret db as the variable PASSWORD of the service web"),
        ] {
            let changed = spec(&format!("--run /srv/a --on any {setting}"));
            let lines = lines(&changed);
            assert!(lines.iter().any(|(label, text)| format!("{label} {text}").contains(shown)), "{lines:?}");
            let exported = command_line(&name, &changed).replace('\'', "");
            assert_eq!(exported, format!("postroad workload add api --run /srv/a --on any {setting}"));
            assert!(command(&name, &plain, &changed).is_some(), "{setting} cannot be cleared");
        }
    }

    #[test]
    fn container_flags_can_be_exported_and_undone() {
        let name: Name = "api".parse().unwrap();
        let mut plain = spec("--on any");
        let image = PinnedImage { reference: "api:1".to_owned(), ..PinnedImage::default() };
        plain.containers = Some(ContainerSpec { images: [(String::new(), image)].into(), ..ContainerSpec::default() });
        for (change, exported, undo) in [
            ("--link db:5432", "--link db:5432 --on any", "--no-link db"),
            ("--tie off", "--tie off --on any", "--tie on"),
            ("--loopback off", "--on any --loopback off", "--loopback="),
            ("--run httpd", "--run httpd --on any", "--run="),
            ("--kind deployment", "--kind deployment --on any --mode strict", "--kind container --mode strict"),
        ] {
            let mut changed = plain.clone();
            apply(change.split(' ').map(str::to_owned), &name, &mut changed).unwrap();
            let line = command_line(&name, &changed).replace('\'', "");
            assert_eq!(line, format!("postroad workload add api --image api:1 {exported}"));
            assert_eq!(command(&name, &plain, &changed), Some(format!("postroad workload set api {undo}")));
        }
    }

    #[test]
    fn new_health_check_type_replaces_previous_type_and_keeps_timing() {
        let mut changed = spec("--run /srv/a --on any --health /up --health-interval 5");
        for (flag, expected) in [
            ("--health-tcp", "--health-tcp --health-interval 5"),
            ("--health-command=/bin/true", "--health-command /bin/true --health-interval 5"),
            ("--health=/up", "--health /up --health-interval 5"),
            ("--health=", "--health="),
        ] {
            apply([flag.to_owned()].into_iter(), &"api".parse().unwrap(), &mut changed).unwrap();
            assert_eq!(changed, spec(&format!("--run /srv/a --on any {expected}")), "{flag}");
        }
        assert_eq!((changed.check, changed.health), (None, None));
    }

    #[test]
    fn suggested_undo_command_reverts_the_change() {
        let name: Name = "api".parse().unwrap();
        for (before, after, expected) in [
            ("--run /srv/a --on web-1", "--run /srv/b --on web-1", Some("--run /srv/a")),
            ("--run /srv/a --on any", "--run /srv/a --on any --replicas 3 --drain 9", Some("--replicas 1 --drain=")),
            ("--run /srv/a --on any --replicas 3", "--run /srv/a --on any", Some("--replicas 3")),
            (
                "--run /srv/a --on any --replicas 3",
                "--run /srv/a --on any --replicas 4 --drain 9",
                Some("--replicas 3 --drain="),
            ),
            ("--run /srv/a --on any", "--run /srv/a --on a --mode available", Some("--on any --mode strict")),
            ("--run /srv/a --on any --replicas 3", "--run /srv/a --on any --replicas 3 --surge 1", Some("--surge=")),
            ("--run /srv/a --on any --env A=1 --env B=2", "--run /srv/a --on any --env A=2 --env C=3", None),
            ("--run /srv/a --on a --port 80", "--run /srv/a --on a --on b --port 81", Some("--port 80 --off b")),
            ("--run /srv/a --on a --memory 1M", "--run /srv/a --on a --cpu 50", Some("--memory 1048576 --cpu=")),
            ("--run /srv/a --on a", "--run /srv/a --on a --stop-timeout 90", Some("--stop-timeout=")),
            ("--run /srv/a --on a", "--run /srv/a --on a --reserved on", Some("--reserved off")),
            ("--run /srv/a --on a --reserved on", "--run /srv/a --on a --reserved off", Some("--reserved on")),
            ("--run /srv/a --on a --on b", "--run /srv/a --on b --on a", None),
        ] {
            let undo = command(&name, &spec(before), &spec(after));
            match expected {
                Some(expected) => assert_eq!(undo, Some(format!("postroad workload set api {expected}")), "{before}"),
                None if before.contains("env") => assert!(undo.unwrap().contains("--no-env C")),
                None => assert_eq!(undo, None, "{before}"),
            }
        }
    }

    #[test]
    fn undo_removes_secret_with_two_targets() {
        let plain = spec("--on any");
        let changed = spec("--on any --secret-file db --secret-env A=db");
        let undo = command(&"api".parse().unwrap(), &plain, &changed);
        assert_eq!(undo.unwrap(), "postroad workload set api --no-secret db");
    }
}
