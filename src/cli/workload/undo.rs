//! Builds the command that undoes a change to a workload. The command is printed only if it restores the old state.

use clap::{Args as _, FromArgMatches as _};
use postroad_admin::api::types::{Workload, WorkloadSpec};
use postroad_cluster::id::Name;

use super::{
    containers,
    flags::{Flags, Removals},
    settings::{CHECK_KINDS, TCP},
    text,
};

/// The command that takes a change back: a rollback if that restores everything, since it needs no new proof.
pub(super) fn advice(before: &Workload, after: &Workload) -> Option<String> {
    let revision = before.status.as_ref().and_then(|status| status.revision);
    let rollout = after.rollouts.last().filter(|rollout| rollout.rollback_began.is_none());
    let is_restored = before.spec != after.spec && after.spec.clone().with(before.spec.template()) == before.spec;
    // A change that supersedes a rollout is not undone by returning to that rollout's unproven revision.
    let is_own = rollout.is_some_and(|rollout| before.rollouts.iter().all(|earlier| earlier.id != rollout.id));
    match rollout.and_then(|rollout| rollout.fallback) {
        Some(fallback) if is_restored && (is_own || revision == Some(fallback)) => {
            Some(format!("postroad workload rollback {} {fallback}", after.name))
        }
        _ => command(&after.name, &before.spec, &after.spec),
    }
}

/// The command that makes `after` what it was before; nothing if no single one does, as where only the order of nodes differs.
fn command(name: &Name, before: &WorkloadSpec, after: &WorkloadSpec) -> Option<String> {
    let flags = flags(before, after);
    let mut undone = after.clone();
    let word =
        |(flag, value): &(String, String)| if flag == TCP { format!("--{TCP}") } else { format!("--{flag}={value}") };
    apply(flags.iter().map(word), name, &mut undone)?;
    let shown = flags.into_iter().map(|(flag, value)| text::flag(&flag, value));
    (undone == *before && before != after).then(|| format!("postroad workload set {name}{}", shown.collect::<String>()))
}

/// The flags that take back what differs, each with its value.
fn flags(before: &WorkloadSpec, after: &WorkloadSpec) -> Vec<(String, String)> {
    let (before, after) = (text::flags(before), text::flags(after));
    let back = before.iter().filter(|flag| !after.contains(flag));
    let mut flags: Vec<(String, String)> = back.map(|(flag, value)| ((*flag).to_owned(), value.clone())).collect();
    let key = |value: &str| value.split_once('=').map_or(value, |(key, _)| key).to_owned();
    for (flag, value) in after.iter().filter(|flag| !before.contains(flag)) {
        let was_there = before.iter().any(|(known, old)| known == flag && key(old) == key(value));
        let (flag, value) = match *flag {
            "env" | "from" if was_there => continue,
            "env" | "from" => (format!("no-{flag}"), key(value)),
            "link" => {
                let name = |link: &str| link.split(':').next().unwrap_or_default().to_owned();
                if before.iter().any(|(known, old)| known == flag && name(old) == name(value)) {
                    continue;
                }
                ("no-link".to_owned(), name(value))
            }
            "on" if value == "any" || before.contains(&("on", "any".to_owned())) => continue,
            "on" => ("off".to_owned(), value.clone()),
            "secret-file" => ("no-secret".to_owned(), key(value)),
            "secret-env" => ("no-secret".to_owned(), value.rsplit('=').next().unwrap_or_default().to_owned()),
            kind if CHECK_KINDS.contains(&kind) && before.iter().any(|(known, _)| CHECK_KINDS.contains(known)) => {
                continue;
            }
            TCP => ("health".to_owned(), String::new()),
            _ if before.iter().any(|(known, _)| known == flag) => continue,
            "failover" => ("failover".to_owned(), "fast".to_owned()),
            "kind" => ("kind".to_owned(), containers::KINDS[0].to_owned()),
            "tie" => ("tie".to_owned(), "on".to_owned()),
            "reserved" => ("reserved".to_owned(), "off".to_owned()),
            "replicas" => ("replicas".to_owned(), "1".to_owned()),
            "mode" => ("mode".to_owned(), text::MODES[0].to_owned()),
            _ => ((*flag).to_owned(), String::new()),
        };
        flags.push((flag, value));
    }
    flags
}

/// Does to the workload what this command line would.
fn apply(flags: impl Iterator<Item = String>, name: &Name, spec: &mut WorkloadSpec) -> Option<()> {
    let parser = Removals::augment_args(Flags::augment_args(clap::Command::new("set"))).no_binary_name(true);
    let parsed = parser.try_get_matches_from(flags).ok()?;
    let (flags, removals) = (Flags::from_arg_matches(&parsed).ok()?, Removals::from_arg_matches(&parsed).ok()?);
    removals.apply_with(&flags, name, spec).ok()
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::container::{ContainerSpec, PinnedImage};

    use super::*;

    fn spec(line: &str) -> WorkloadSpec {
        let mut spec = WorkloadSpec::default();
        let flags = line.split(' ').map(str::to_owned);
        apply(flags, &"api".parse().unwrap(), &mut spec).unwrap_or_else(|| panic!("{line}"));
        spec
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
    fn a_shell_reads_printed_commands_as_they_were_meant() {
        let name: Name = "api".parse().unwrap();
        let plain = spec("--run /srv/a --on any");
        for text in ["a b", "a\nb", "$(echo x)", "`echo x`", "it's \"so\"", "-x", "#", "~", "*", "a;b", "\\", "!", ""] {
            let mut odd = plain.clone();
            odd.program.command = vec![format!("/srv/{text}"), text.to_owned()];
            odd.program.environment = [(format!("{text}N"), text.to_owned())].into();
            let added = text::command_line(&name, &odd).replace(" add ", " set ");
            let [back, forth] = [(&plain, &odd), (&odd, &plain)].map(|(to, from)| command(&name, to, from).unwrap());
            for (line, from, to) in [(added, &plain, &odd), (back, &odd, &plain), (forth, &plain, &odd)] {
                let script = line.replacen("postroad workload set api", r"printf '%s\0'", 1);
                let words = std::process::Command::new("sh").args(["-c", &script]).output().unwrap().stdout;
                let (words, mut changed) = (String::from_utf8(words).unwrap(), from.clone());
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
        ] {
            let changed = spec(&format!("--run /srv/a --on any {setting}"));
            let lines = super::super::settings::lines(&changed);
            assert!(lines.iter().any(|(label, text)| format!("{label} {text}").contains(shown)), "{lines:?}");
            let exported = text::command_line(&name, &changed).replace('\'', "");
            assert_eq!(exported, format!("postroad workload add api --run /srv/a --on any {setting}"));
            assert!(command(&name, &plain, &changed).is_some(), "{setting} cannot be cleared");
        }
    }

    #[test]
    fn the_flags_of_containers_are_exported_and_undone() {
        let name: Name = "api".parse().unwrap();
        let mut plain = spec("--on any");
        let image = PinnedImage { reference: "api:1".to_owned(), ..PinnedImage::default() };
        plain.containers = Some(ContainerSpec { images: [(String::new(), image)].into(), ..ContainerSpec::default() });
        for (change, exported, undo) in [
            ("--link db:5432", "--link db:5432 --on any", "--no-link db"),
            ("--tie off", "--tie off --on any", "--tie on"),
            ("--run httpd", "--run httpd --on any", "--run="),
            ("--kind deployment", "--kind deployment --on any --mode strict", "--kind container --mode strict"),
        ] {
            let mut changed = plain.clone();
            apply(change.split(' ').map(str::to_owned), &name, &mut changed).unwrap();
            let line = text::command_line(&name, &changed).replace('\'', "");
            assert_eq!(line, format!("postroad workload add api --image api:1 {exported}"));
            assert_eq!(command(&name, &plain, &changed), Some(format!("postroad workload set api {undo}")));
        }
    }

    #[test]
    fn a_kind_of_check_replaces_the_previous_kind_and_keeps_its_timing() {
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
    fn a_change_is_undone_by_the_command_that_is_advised() {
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
}
