//! `postroad workload apply`: a workload as a file describes it.

mod keys;
mod values;

use std::path::Path;

use postroad_cluster::{
    id::Name,
    printable::cleaned,
    workload::{
        limits::NODES_MAX,
        record::FailoverSpeed,
        secret::{SecretTarget, SecretUse},
    },
};
use postroad_host::{
    config::{
        ConfigError, Location,
        file::{self, Content},
        invalid,
        keys::Value,
    },
    output::errors::Failure,
};

pub use self::keys::SCHEMA;
use super::{
    containers::{self, ContainerFlags},
    flags::Flags,
    settings::{self, SettingFlags},
    text,
};
use crate::cli::link::End;

/// How to get a valid file.
const EXAMPLE: &str = "postroad workload example";

/// How much of a wrong value an error repeats.
const SHOWN_CHARS_MAX: usize = 100;

/// Reads a file: the workload's name, and what commands would say of it.
pub(super) fn read(path: &Path) -> Result<(Name, Flags), Failure> {
    let unreadable = |error| file::unreadable("the workload", path, &error, EXAMPLE);
    parse(path, &file::read_text(path).map_err(unreadable)?)
}

fn parse(path: &Path, content: &str) -> Result<(Name, Flags), Failure> {
    // A text of several lines means the same from every editor.
    let content = &content.replace("\r\n", "\n");
    let read = values::read(&SCHEMA, path, content).map_err(|error| invalid(&[error], EXAMPLE))?;
    let mut reader = Reader { path, text: content, is_read: read.errors.is_empty(), content: read };
    let name = reader.required("name", |text| text.parse::<Name>().map_err(|error| error.to_string()));
    let containers = reader.containers();
    let has_containers = ["image", "compose"].iter().any(|key| reader.content.values.contains_key(&("workload", *key)));
    let run = if has_containers { reader.parsed("run", text::split) } else { reader.required("run", text::command) };
    let on = reader.required("on", nodes);
    let memory = reader.parsed("memory", text::size);
    let failover = reader.parsed("failover", |text| {
        FailoverSpeed::ALL.into_iter().find(|speed| speed.as_str() == text).ok_or_else(String::new)
    });
    let mode = reader.parsed("mode", |text| Ok(text == text::MODES[1]));
    let settings = reader.settings();
    let usual = |number| text::OrUsual(Some(number));
    let flags = Flags {
        run,
        on: on.unwrap_or_default(),
        containers,
        env: reader.list("environment").collect(),
        memory,
        cpu: reader.number("cpu_percent"),
        tasks: reader.number("tasks"),
        port: reader.number("port").map(|port| port as u16),
        from: reader.list("from").map(|(node, address)| End { node, address: address.trim().to_owned() }).collect(),
        failover,
        replicas: reader.number("replicas"),
        mode,
        failback: reader.number("failback_seconds").map(usual),
        replace_after: reader.number("replace_after_seconds").map(usual),
        max_unavailable: reader.number("max_unavailable").map(usual),
        surge: reader.number("max_surge").map(usual),
        drain: reader.number("drain_seconds").map(usual),
        stop_timeout: reader.number("stop_timeout_seconds").map(usual),
        settings,
    };
    match name {
        Some(name) if reader.content.errors.is_empty() => Ok((name, flags)),
        _ => {
            reader.content.errors.sort_by_key(|error| values::start(&error.location));
            Err(invalid(&reader.content.errors, EXAMPLE))
        }
    }
}

/// Names of nodes with commas or spaces between them.
fn nodes(text: &str) -> Result<Vec<String>, String> {
    let words = text.split(|letter: char| letter == ',' || letter.is_whitespace()).filter(|word| !word.is_empty());
    let nodes: Vec<String> = words.map(str::to_ascii_lowercase).collect();
    match nodes.len() {
        0 => Err("list the nodes, or write \"any\"".to_owned()),
        count if count > NODES_MAX => Err(format!("this list has {count} nodes, and the limit is {NODES_MAX}")),
        2.. if nodes.iter().any(|node| node == "any") => Err("\"any\" cannot be combined with node names".to_owned()),
        _ => Ok(nodes),
    }
}

struct Reader<'a> {
    path: &'a Path,
    text: &'a str,
    content: Content,
    /// Whether the file was without errors. Others may have kept a value away.
    is_read: bool,
}

impl Reader<'_> {
    fn containers(&mut self) -> ContainerFlags {
        let directory = self.path.parent().unwrap_or(self.path);
        let files = |text: &str| match &text::split(text)?.0[..] {
            [] => Err("name at least one file".to_owned()),
            files => Ok(files.iter().map(|file| directory.join(file.trim_end_matches(','))).collect()),
        };
        let links = |text: &str| {
            let words = text.split(|letter: char| letter == ',' || letter.is_whitespace());
            words.filter(|word| !word.is_empty()).map(containers::link).collect()
        };
        ContainerFlags {
            image: self.parsed("image", containers::image),
            compose: self.parsed("compose", files).unwrap_or_default(),
            kind: self.parsed("kind", |text| Ok(containers::kind(text))),
            service: self.parsed("service", |text| Ok(text.trim().to_owned())),
            link: self.parsed("link", links).unwrap_or_default(),
            host: self.parsed("host", |text| Ok(text.trim().to_ascii_lowercase())),
            tie: self.flag("tie"),
        }
    }

    fn settings(&mut self) -> SettingFlags {
        let [user, group, workdir, env_file, health] = ["user", "group", "workdir", "env_file", "health"]
            .map(|name| self.parsed(name, |text| Ok(text.trim().to_owned())));
        let [stop_signal, reload_signal] =
            ["stop_signal", "reload_signal"].map(|name| self.parsed(name, settings::signal));
        let health_command = self.parsed("health_command", text::command);
        let protocol = self.parsed("protocol", settings::protocol);
        let number = |name| self.number(name).map(|number| text::OrUsual(Some(number)));
        SettingFlags {
            user,
            group,
            workdir,
            env_file,
            stop_signal,
            reload_signal,
            restart_delay: number("restart_delay_seconds"),
            restart_delay_max: number("restart_delay_max_seconds"),
            health,
            health_tcp: self.flag("health_tcp").unwrap_or_default(),
            health_command,
            health_interval: number("health_interval_seconds"),
            health_timeout: number("health_timeout_seconds"),
            health_threshold: number("health_threshold"),
            health_start_period: number("health_start_period_seconds"),
            prove_after: number("prove_after_seconds"),
            protocol,
            reserved: self.flag("reserved"),
            secret_file: self.secrets("secret_files", SecretTarget::File),
            secret_env: self.secrets("secret_env", SecretTarget::Variable),
        }
    }

    /// The schema has refused every value of these sections that is no name.
    fn secrets(&self, section: &str, target: fn(String) -> SecretTarget) -> Vec<SecretUse> {
        self.list(section)
            .filter_map(|(place, name)| Some(SecretUse::newest(name.parse().ok()?, target(place))))
            .collect()
    }

    /// Parses a value as its flag would. Returns nothing if the value is missing or invalid.
    fn parsed<T>(&mut self, name: &'static str, parse: impl FnOnce(&str) -> Result<T, String>) -> Option<T> {
        let (value, location) = self.content.values.get(&("workload", name))?;
        match parse(&value.to_string()) {
            Ok(parsed) => Some(parsed),
            Err(reason) => {
                let message = format!("workload.{name} is {:?}", cleaned(&value.to_string(), SHOWN_CHARS_MAX));
                self.content.errors.push(ConfigError::new(location.clone(), message, reason));
                None
            }
        }
    }

    fn required<T>(&mut self, name: &'static str, parse: impl FnOnce(&str) -> Result<T, String>) -> Option<T> {
        if !self.content.values.contains_key(&("workload", name)) && self.is_read {
            let section = self.text.find("[workload]").unwrap_or_default();
            let location = Location::in_file(self.path, self.text, &(section..section + 10));
            let reason = SCHEMA.find("workload", name).map_or("", |key| key.reason).to_owned();
            let message = format!("workload.{name} is missing, and it is required");
            self.content.errors.push(ConfigError::new(location, message, reason));
        }
        self.parsed(name, parse)
    }

    fn number(&self, name: &'static str) -> Option<u32> {
        match self.content.values.get(&("workload", name)) {
            Some((Value::Number(number), _)) => u32::try_from(*number).ok(),
            _ => None,
        }
    }

    fn flag(&self, name: &'static str) -> Option<bool> {
        self.content.values.get(&("workload", name)).map(|(value, _)| matches!(value, Value::Flag(true)))
    }

    fn list(&self, section: &str) -> impl Iterator<Item = (String, String)> + use<> {
        let list = self.content.lists.get(section).cloned().unwrap_or_default();
        list.into_iter().map(|(name, value)| (name, value.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use postroad_admin::api::types::WorkloadSpec;

    fn parsed(text: &str) -> Result<(Name, WorkloadSpec), String> {
        let (name, flags) = parse(Path::new("api.toml"), text).map_err(|failure| failure.to_string())?;
        Ok((name, flags.new_spec(flags.containers.new_kind())))
    }

    #[test]
    fn a_file_of_containers_needs_no_command_and_names_files_beside_itself() {
        let head = "[workload]\nname = \"shop\"\non = \"any\"\n";
        let text = format!("{head}compose = [\"compose.yaml\", \"/etc/a b.yaml\"]\nlink = [\"db\", \"api:81\"]\n");
        let (_, flags) = parse(Path::new("/srv/shop.toml"), &text).unwrap();
        assert_eq!(flags.containers.compose, ["/srv/compose.yaml", "/etc/a b.yaml"].map(Path::new));
        assert_eq!(flags.containers.link.iter().map(|(_, port)| *port).collect::<Vec<_>>(), [None, Some(81)]);
        let (_, spec) =
            parsed(&format!("{head}image = \"a:1\"\nkind = \"deployment\"\nrun = \"httpd\"\ntie = false\n")).unwrap();
        assert!(spec.policy.available_mode && spec.containers.unwrap().is_untied);
        let (_, flags) = parse(Path::new("a.toml"), &format!("{head}compose = \"a, b\"\nhost = \"AMS-1\"\n")).unwrap();
        assert_eq!(flags.containers.compose, ["a", "b"].map(Path::new));
        assert_eq!(flags.containers.host.as_deref(), Some("ams-1"));
        assert!(parsed(&format!("{head}compose = []\n")).unwrap_err().contains("name at least one file"));
        assert!(parsed(&format!("{head}image = \"a b\"\n")).unwrap_err().contains("api.toml:4:9"));
    }

    #[test]
    fn a_file_says_what_flags_say() {
        let text = "[workload]\nname = \"api\"\nrun = \"/srv/api --port 8080\"\non = \"web-1, web-2\"\nreplicas = 2\n\
                    memory = \"512M\"\nport = 8080\n[environment]\nGREETING = \"hello\"\n[from]\nams-1 = \"127.0.0.1:9000\"\n";
        let (name, spec) = parsed(text).unwrap();
        assert_eq!(
            text::command_line(&name, &spec),
            "postroad workload add api --run '/srv/api --port 8080' --on web-1 --on web-2 --env 'GREETING=hello' --memory \
             536870912 --port 8080 --from 'ams-1=127.0.0.1:9000' --replicas 2"
        );
    }

    #[test]
    fn a_file_has_every_setting_of_a_process_and_its_check() {
        let text = "[workload]\nname = \"api\"\nrun = \"/a\"\non = \"any\"\nuser = 33\ngroup = \"www\"\nworkdir = \"/srv\"\n\
                    env_file = \"/a.env\"\nstop_signal = \"quit\"\nreload_signal = \"SIGHUP\"\nrestart_delay_seconds = 2\n\
                    restart_delay_max_seconds = 3\nhealth_tcp = true\nhealth_command = [\"/c\", 1]\n\
                    health_interval_seconds = 4\nhealth_timeout_seconds = 5\nhealth_threshold = 6\n\
                    health_start_period_seconds = 7\nprove_after_seconds = 0\nprotocol = \"h2c\"\nreserved = true\n\
                    [secret_files]\n\"key.pem\" = \"key\"\n[secret_env]\nPASSWORD = \"db\"\n";
        let (name, spec) = parsed(text).unwrap();
        assert_eq!(
            text::command_line(&name, &spec),
            "postroad workload add api --run /a --on any --health-tcp --health-command '/c 1' --health-interval 4 \
             --health-timeout 5 --health-threshold 6 --health-start-period 7 --user 33 --group www --workdir /srv \
             --env-file /a.env --stop-signal SIGQUIT --reload-signal SIGHUP --restart-delay 2 --restart-delay-max 3 \
             --prove-after 0 --protocol h2c --reserved on --secret-file 'key=key.pem' --secret-env 'PASSWORD=db'"
        );
    }

    #[test]
    fn values_are_read_as_people_write_them() {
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
    fn too_many_variables_are_one_error_that_names_the_limit() {
        let file = |count: usize| {
            let variables: Vec<String> = (0..count).map(|number| format!("V{number} = {number}")).collect();
            parsed(&format!(
                "[workload]\nname = \"a\"\nrun = \"/a\"\non = \"any\"\n[environment]\n{}",
                variables.join("\n")
            ))
        };
        assert_eq!(file(1_000).unwrap().1.program.environment.len(), 1_000);
        assert!(file(15_000).unwrap_err().contains("[environment] has 15000 entries, and the limit is 1000"));
    }

    #[test]
    fn old_keys_and_choices_mean_what_the_present_ones_do() {
        let file =
            |lines: &str| parsed(&format!("[workload]\nname = \"calm\"\nrun = \"/srv/api\"\non = \"any\"\n{lines}"));
        let (name, spec) = file("replicas = 3\nreplace_after_seconds = 20\nfailover = \"slow\"\n").unwrap();
        assert_eq!((spec.policy.replicas, spec.policy.replace_after_seconds), (3, 20));
        assert_eq!((name.as_str(), spec.failover), ("calm", FailoverSpeed::Slow));
        assert_eq!(file("copies = 3\ngrace_seconds = 20\nfailover = \"calm\"\n"), Ok((name, spec)));
        let twice = file("copies = 3\nreplicas = 2\n").unwrap_err();
        assert!(twice.contains("workload.copies is the old name of workload.replicas"), "{twice}");
        let example = SCHEMA.example();
        assert!(SCHEMA.aliases.iter().all(|(old, present)| !example.contains(old) && example.contains(present)));
    }

    #[test]
    fn a_file_has_http_addresses_too() {
        let text =
            "[workload]\nname = \"api\"\nrun = \"/srv/api\"\non = \"any\"\n[from]\nams-1 = \"https://example.org\"\n";
        assert_eq!(parsed(text).unwrap().1.from["ams-1"], "https://example.org");
    }

    #[test]
    fn errors_name_their_line() {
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
            ("[environment]\n\"A=\" = 1\n", "must have no ="),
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

    /// Keys that are only shown, as if somebody had removed the # before them.
    fn uncommented(line: &str) -> String {
        let key = line.strip_prefix('#').filter(|rest| rest.starts_with(|letter: char| letter.is_ascii_alphabetic()));
        format!("{}\n", key.unwrap_or(line))
    }
}
