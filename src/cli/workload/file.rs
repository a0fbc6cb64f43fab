//! Parses a workload's TOML file.

pub(in crate::cli) mod additions;
pub(in crate::cli) mod declared;

use std::{path::Path, sync::LazyLock};

use postroad_api::types::WorkloadSpec;
use postroad_client::options::{
    arranged,
    workload::{FILE_ORDER, Flags, TABLE, values::command},
};
use postroad_cluster::id::Name;
use postroad_host::{
    config::{ConfigError, file, invalid, keys::Schema},
    output::errors::Failure,
};

use crate::cli::options::file::{
    Form, Source,
    schema::{Parts, name_key},
};

/// The command that prints a valid file.
const EXAMPLE: &str = "postroad workload example";

const SECTION: &str = "workload";

static PARTS: Parts<{ TABLE.len() + 1 }> = Parts::new(
    SECTION,
    Some(name_key(SECTION, "api", "The workload's name. It is required.")),
    &arranged(&TABLE, FILE_ORDER),
);

/// The schema of a workload file.
pub const SCHEMA: Schema = PARTS.schema(
    "# A workload. Every key is listed with its default, or with an example if it has none. Remove the # before a\n\
     # key to change it. Only name and one of run, image and compose are required. Apply the file as often as\n\
     # you like: postroad workload apply FILE\n",
);

pub(in crate::cli) static FORM: LazyLock<Form<WorkloadSpec>> =
    LazyLock::new(|| Form { section: SECTION, schema: &SCHEMA, fields: arranged(&TABLE, FILE_ORDER).to_vec() });

/// Reads a file, and returns the workload's name and the equivalent flags.
pub(super) fn read(path: &Path) -> Result<(Name, Flags), Failure> {
    let unreadable = |error| file::unreadable("the workload", path, &error, EXAMPLE);
    parse(path, &file::read_text(path).map_err(unreadable)?)
}

fn parse(path: &Path, text: &str) -> Result<(Name, Flags), Failure> {
    let source = source(path, text).map_err(|errors| invalid(&errors, EXAMPLE))?;
    let flags = source.given().into();
    Ok((source.name.expect("a file without a name has an error"), flags))
}

/// Parses `text`, the content of the file at `path`.
pub(in crate::cli) fn source(path: &Path, text: &str) -> Result<Source, Vec<ConfigError>> {
    let mut source = FORM.parse(path, text);
    if !source.has("image") && !source.has("compose") {
        source.require("run", SCHEMA.find(SECTION, "run").map_or("", |key| key.reason));
        let wrong = source
            .all("run")
            .find_map(|flag_value| Some(source.invalid(flag_value, command(&flag_value.value).err()?)));
        source.errors.extend(wrong);
    }
    source.finish()
}

#[cfg(test)]
mod tests {
    use postroad_client::options::{
        Argument, Key, KeyKind, Kind,
        workload::{Entry, command_line, export, undo, written},
    };
    use postroad_cluster::workload::record::FailoverSpeed;

    use super::{super::flags, *};
    use crate::cli::options::file::write;

    fn parsed(text: &str) -> Result<(Name, WorkloadSpec), String> {
        let (name, flags) = parse(Path::new("api.toml"), text).map_err(|failure| failure.to_string())?;
        Ok((name, flags.new_spec(flags.new_kind()).unwrap()))
    }

    #[test]
    fn container_file_needs_no_command_and_resolves_relative_paths() {
        let head = "[workload]\nname = \"shop\"\non = \"any\"\n";
        let text = format!("{head}compose = [\"compose.yaml\", \"/etc/a b.yaml\"]\nlink = [\"db\", \"api:81\"]\n");
        let (_, flags) = parse(Path::new("/srv/shop.toml"), &text).unwrap();
        assert_eq!(flags.compose(), ["/srv/compose.yaml", "/etc/a b.yaml"].map(Path::new));
        let links = flags.new_spec(flags.new_kind()).unwrap().links;
        assert_eq!(links, [("db".parse().unwrap(), None), ("api".parse().unwrap(), Some(81))].into());
        let (_, spec) =
            parsed(&format!("{head}image = \"a:1\"\nkind = \"deployment\"\nrun = \"httpd\"\ntie = false\n")).unwrap();
        assert!(spec.policy.available_mode && spec.containers.unwrap().is_untied);
        let (_, flags) = parse(Path::new("a.toml"), &format!("{head}compose = \"a, b\"\nhost = \"AMS-1\"\n")).unwrap();
        assert_eq!(flags.compose(), ["a", "b"].map(Path::new));
        assert_eq!(flags.host(), Some("ams-1"));
        assert!(parsed(&format!("{head}compose = []\n")).unwrap_err().contains("list at least one file"));
        assert!(parsed(&format!("{head}image = \"a b\"\n")).unwrap_err().contains("api.toml:4:9"));
    }

    #[test]
    fn file_is_equivalent_to_flags() {
        let text = "[workload]\nname = \"api\"\nrun = \"/srv/api --port 8080\"\non = \"web-1, web-2\"\nreplicas = 2\n\
                    memory = \"512M\"\nport = 8080\n[environment]\nGREETING = \"hello\"\n[from]\nams-1 = \"127.0.0.1:9000\"\n";
        let (name, spec) = parsed(text).unwrap();
        assert_eq!(
            command_line(&name, &spec),
            "postroad workload add api --run '/srv/api --port 8080' --on web-1 --on web-2 --env GREETING=hello --memory \
             536870912 --port 8080 --from ams-1=127.0.0.1:9000 --replicas 2"
        );
    }

    #[test]
    fn file_supports_all_process_and_health_check_settings() {
        let text = "[workload]\nname = \"api\"\nrun = \"/a\"\non = \"any\"\nuser = 33\ngroup = \"www\"\nworkdir = \"/srv\"\n\
                    env_file = \"/a.env\"\nstop_signal = \"quit\"\nreload_signal = \"SIGHUP\"\nrestart_delay_seconds = 2\n\
                    restart_delay_max_seconds = 3\nhealth_tcp = true\nhealth_command = [\"/c\", 1]\n\
                    health_interval_seconds = 4\nhealth_timeout_seconds = 5\nhealth_threshold = 6\n\
                    health_start_period_seconds = 7\nprove_after_seconds = 0\nprotocol = \"h2c\"\nreserved = true\n\
                    [secret_files]\n\"key.pem\" = \"key\"\n[secret_env]\nPASSWORD = \"db\"\n";
        let (name, spec) = parsed(text).unwrap();
        assert_eq!(
            command_line(&name, &spec),
            "postroad workload add api --run /a --on any --health-tcp --health-command '/c 1' --health-interval 4 \
             --health-timeout 5 --health-threshold 6 --health-start-period 7 --user 33 --group www --workdir /srv \
             --env-file /a.env --stop-signal SIGQUIT --reload-signal SIGHUP --restart-delay 2 --restart-delay-max 3 \
             --prove-after 0 --protocol h2c --reserved on --secret-file key=key.pem --secret-env PASSWORD=db"
        );
    }

    #[test]
    fn accepts_alternative_value_formats() {
        let file = |lines: &str| parsed(&format!("[workload]\nname = \"api\"\n{lines}")).unwrap().1;
        let plain = file(
            "run = \"/srv/api 'a b' 8080\"\non = \"a, 7\"\nmemory = \"2M\"\n[from]\nb = \"http://a.org http://b.org\"\n",
        );
        let other = file(
            "run = [\"/srv/api\", \"a b\", 8080]\r\non = [\r\n\"A\", # first\r\n7,\r\n]\r\nmemory = 2097152\r\n\
             [from]\r\nb = [\"http://a.org\", \"http://b.org\"]\r\n",
        );
        assert_eq!(other, plain);
        let variables = file(
            "run = \"/a\"\non = \"any\"\n[environment]\nA = 8_080\nB = \"\"\nC = true\nD = 1.10\nE = 2026-01-31\nF = 0o22\n\
             G = '''a\r\n$(b)'''\n",
        );
        let values: Vec<_> = variables.program.environment.values().collect();
        assert_eq!(values, ["8080", "", "true", "1.10", "2026-01-31", "0o22", "a\n$(b)"]);
    }

    #[test]
    fn too_many_variables_give_one_error_with_the_limit() {
        let file = |count: usize| {
            let variables: Vec<String> = (0..count).map(|number| format!("V{number} = {number}")).collect();
            parsed(&format!(
                "[workload]\nname = \"a\"\nrun = \"/a\"\non = \"any\"\n[environment]\n{}",
                variables.join("\n")
            ))
        };
        assert_eq!(file(1_000).unwrap().1.program.environment.len(), 1_000);
        assert!(file(15_000).unwrap_err().contains("[environment] has 15000 entries, but the limit is 1000"));
    }

    #[test]
    fn old_keys_and_values_are_aliases_of_current_ones() {
        let file =
            |lines: &str| parsed(&format!("[workload]\nname = \"calm\"\nrun = \"/srv/api\"\non = \"any\"\n{lines}"));
        let (name, spec) = file("replicas = 3\nreplace_after_seconds = 20\nfailover = \"slow\"\n").unwrap();
        assert_eq!((spec.policy.replicas, spec.policy.replace_after_seconds), (3, 20));
        assert_eq!((name.as_str(), spec.failover), ("calm", FailoverSpeed::Slow));
        assert_eq!(file("copies = 3\ngrace_seconds = 20\nfailover = \"calm\"\n"), Ok((name, spec)));
        let twice = file("copies = 3\nreplicas = 2\n").unwrap_err();
        assert!(twice.contains("workload.copies is the old name of workload.replicas"), "{twice}");
        let example = SCHEMA.example();
        for (old, present) in SCHEMA.aliases {
            let is_used = |word| example.contains(&format!("#{word} =")) || example.contains(&format!("\"{word}\""));
            assert!(!is_used(old) && is_used(present), "{old} and {present}");
        }
    }

    #[test]
    fn file_accepts_http_addresses() {
        let text =
            "[workload]\nname = \"api\"\nrun = \"/srv/api\"\non = \"any\"\n[from]\nams-1 = \"https://example.org\"\n";
        assert_eq!(parsed(text).unwrap().1.from["ams-1"], "https://example.org");
    }

    #[test]
    fn errors_include_line_numbers() {
        for (text, expected) in [
            ("[workload]\nname = \"api\"\non = \"any\"\n", "workload.run is missing"),
            ("[workload]\nname = \"api\"\non = \"any\"\nrun = \"api\"\n", "api.toml:4:7"),
            ("[workload]\nname = \"api\"\nreplikas = 2\n", "did you mean replicas?"),
            ("[workload]\nreplicas = 501\n", "at most 500"),
            ("[workload]\nname = \"api\"\nrun = \"/a\"\non = []\n", "list the nodes"),
            ("[workload]\nname = \"api\"\nrun = [\"a\"]\non = \"any\"\n", "api.toml:3:7"),
            ("[workload]\nstop_signal = \"KILL\"\n", "it must be one of SIGTERM"),
            ("[secret_files]\n\"../a\" = \"db\"\n", "must be a file name"),
            ("[environment]\nA = [1]\n", "environment.A is a list"),
            ("[environment]\n\"A=\" = 1\n", "must not contain ="),
            ("[workload]\nname = \"api\"\nrun = \"/a\"\n[from]\na = \"a.org\"\n", "api.toml:5:5: from.a is"),
        ] {
            let error = parsed(text).unwrap_err();
            assert!(error.contains(expected), "{text:?}: {error}");
        }
    }

    #[test]
    fn every_example_is_valid() {
        let text: String = SCHEMA.example().lines().map(uncommented).collect();
        parsed(&text).unwrap();
    }

    fn flags(line: &str) -> Flags {
        flags::tests::parse(shlex::split(line).unwrap().into_iter()).expect(line)
    }

    fn added(flags: &Flags) -> WorkloadSpec {
        flags.new_spec(flags.new_kind()).unwrap()
    }

    #[test]
    fn every_option_round_trips_through_flags_export_file_and_undo() {
        let name: Name = "api".parse().unwrap();
        for field in &TABLE {
            let flag = field.flag;
            let example = example(field);
            // These flags need the hosts, and do not change a workload on their own.
            let is_for_host = ["image", "compose", "variables", "require-variables", "host", "url"].contains(&flag);
            let (source, before) = [("run", "/srv/a"), ("image", "a:1"), ("compose", "a.yaml")]
                .map(|(flag, value)| vec![Argument::new(flag, value), Argument::new("on", "any")])
                .map(|source| (source.clone(), added(&flags(&written(&source)))))
                .into_iter()
                .find(|(_, spec)| (field.applies)(spec))
                .expect(flag);

            let mut after = before.clone();
            flags(&written(&example)).change(&name, &mut after).unwrap();
            assert_eq!(after == before, is_for_host, "{flag}");
            assert_eq!(field.only_in(&after, &before).is_empty(), is_for_host, "{flag}");

            let mut exported = export(&after);
            exported.extend(source.into_iter().filter(|value| ![flag, "run", "on"].contains(&value.flag)));
            exported.extend(example.into_iter().filter(|_| is_for_host));
            let from_file = parse(Path::new("a.toml"), &file(&exported)).unwrap().1;
            let from_flags = flags(&written(&exported));
            assert!(from_file.has(flag) && from_flags.has(flag), "{flag}");
            assert_eq!([added(&from_file), added(&from_flags)], [after.clone(), after.clone()], "{flag}");

            if !is_for_host {
                let undo = undo::command(&name, &before, &after).expect(flag);
                flags(undo.strip_prefix("postroad workload set api").unwrap()).change(&name, &mut after).unwrap();
                assert_eq!(after, before, "{undo}");
            }
        }
    }

    #[test]
    fn undo_lists_flag_once_when_it_clears_two_options() {
        let name = "api".parse().unwrap();
        let before = added(&flags(" --run /srv/a --on any --port 80"));
        let mut after = before.clone();
        flags(" --health /up --health-tcp").change(&name, &mut after).unwrap();
        assert_eq!(undo::command(&name, &before, &after).unwrap(), "postroad workload set api --health=");
    }

    /// Returns arguments that set an option to a non-default value.
    fn example(field: &Entry) -> Vec<Argument> {
        let Key { kind, example, read, .. } = field.key.expect("every flag has a file key");
        let values = match kind {
            _ if field.kind == Kind::Switch => return vec![Argument { flag: field.flag, value: None }],
            KeyKind::Boolean => vec![if example == "true" { "on" } else { "off" }.to_owned()],
            // Some examples equal the default.
            KeyKind::Number(_, max) => vec![max.to_string()],
            KeyKind::Section(section) => {
                let (name, value) = example.trim_start_matches('#').split_once(" = ").unwrap();
                vec![(section.join)(name, value.trim().trim_matches('"'))]
            }
            _ => read.map_or_else(|| vec![example.to_owned()], |read| read(example).unwrap()),
        };
        values.iter().map(|value| Argument::new(field.flag, value)).collect()
    }

    /// Returns the file that is equivalent to these arguments.
    fn file(arguments: &[Argument]) -> String {
        write::text(SECTION, Some(&"api".parse().unwrap()), &write::entries(SECTION, &FORM.fields, arguments))
    }

    /// Uncomments a key in the example file.
    fn uncommented(line: &str) -> String {
        let key = line.strip_prefix('#').filter(|rest| rest.starts_with(|ch: char| ch.is_ascii_alphabetic()));
        format!("{}\n", key.unwrap_or(line))
    }
}
