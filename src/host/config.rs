//! The configuration of one node. Settings of the whole cluster are in its log.
//!
//! Flags override the environment, the environment the file, the file the defaults. [`keys::KEYS`] is the only list of
//! keys: reading, checking, the example and `config show` all use it.

pub mod alert;
mod environment;
mod error;
pub mod file;
pub mod http;
pub mod keys;
pub mod lenient;
pub mod media;
pub mod pinned;
mod protected;
mod secrecy;

use std::{
    collections::BTreeMap,
    fmt,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use postroad_cluster::{
    address::targets::AllowedTargets,
    balancer::proxy_header::TrustedSources,
    failure_domain::FailureDomain,
    id::Name,
    limits::{CIRCUIT_PACKET_BYTES, CONFIG_ERRORS_MAX},
};
use serde_json::json;

use crate::output::{errors::Failure, shell::quoted_path};
use keys::{KEYS, Key, Value};

pub use error::{ConfigError, Location};

/// The command that prints a node's configuration.
const EXAMPLE: &str = "postroad config example";

/// The whole configuration of this node.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// `[node]`
    pub node: Node,
    /// `[listen]`
    pub listen: Listen,
    /// `[relay]`
    pub relay: Relay,
    /// `[domain]`: the failure domain.
    pub domain: FailureDomain,
    /// `[link]`
    pub link: Link,
    /// `[fabric]`
    pub fabric: Fabric,
    /// `[log]`
    pub log: Log,
    /// `[api]`
    pub api: Api,
    /// `[console]`
    pub console: Console,
    /// `[health]`
    pub health: Health,
    /// `[workload]`
    pub workload: Workload,
    /// `[http]`
    pub http: http::Http,
    /// `[media]`
    pub media: media::Media,
    /// `[alert]`
    pub alert: alert::Alert,
    /// `[update]`
    pub update: Update,
    /// `[balancers]`: the file of each, by its name.
    pub balancers: BTreeMap<Name, PathBuf>,
}

/// The node itself.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// The data directory.
    pub data: PathBuf,
    /// The node's name, if the operator gave one.
    pub name: Option<Name>,
}

/// The sockets of the node.
#[derive(Clone, Debug, PartialEq)]
pub struct Listen {
    /// Where sessions are accepted.
    pub relay: SocketAddr,
    /// Where sessions and circuits are dialled from.
    pub outbound: SocketAddr,
}

/// The relay on this node.
#[derive(Clone, Debug, PartialEq)]
pub struct Relay {
    /// `host:port` that others dial.
    pub advertised: Option<String>,
    /// Whether the host refuses the cluster everything that touches it.
    pub protected: bool,
}

/// The links of this node.
#[derive(Clone, Debug, PartialEq)]
pub struct Link {
    /// How long flows wait when no relay can be reached: 1 s to 1 h.
    pub flow_wait: Duration,
    /// Whose connections to links begin with a PROXY header.
    pub proxy_protocol_from: TrustedSources,
    /// What links may reach through this node.
    pub allowed_targets: AllowedTargets,
}

/// Circuits to other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fabric {
    /// The largest packet that is sent, in bytes of QUIC. It is always 1,200, whatever the key says.
    pub packet_bytes_max: u32,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Log {
    pub format: LogFormat,
    /// `error`, `warn`, `info`, `debug` or `trace`.
    pub level: String,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Human,
    /// For machines: one JSON object a line.
    Json,
}

/// The API on this host.
#[derive(Clone, Debug, PartialEq)]
pub struct Api {
    /// Its Unix socket.
    pub socket: PathBuf,
}

/// The console on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Console {
    /// Whether it is on.
    pub serve: bool,
    /// Where it listens.
    pub listen: SocketAddr,
    /// Whether it allows actions, with tokens of that role.
    pub act: bool,
    /// The certificate that it shows to other machines.
    pub certificate: Option<PathBuf>,
    /// The certificate's key.
    pub key: Option<PathBuf>,
}

/// Mesh health on this host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Where it answers over DNS.
    pub dns_listen: Option<SocketAddr>,
    /// The zone of these answers.
    pub dns_zone: Option<String>,
    /// The names in its NS records, with commas.
    pub dns_name_servers: Option<String>,
    #[doc(hidden)]
    pub dns_command: Option<PathBuf>,
    #[doc(hidden)]
    pub dns_addresses: Option<String>,
}

/// Workloads on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Workload {
    /// Whether it runs any.
    pub run: bool,
    /// The only users that they may have, each perhaps with a colon and a further group.
    pub users: Option<Vec<String>>,
    /// The socket of the container engine. Without it, no socket is touched.
    pub engine: Option<PathBuf>,
    /// The Compose program.
    pub compose: Option<PathBuf>,
    /// The directory with the credentials for registries.
    pub docker_config: Option<PathBuf>,
}

/// Updates of this host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Update {
    /// The public keys whose releases it installs.
    pub keys: Vec<String>,
}

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Default,
    /// It is a default that depends on the system: a variable, or a rule as text.
    System(&'static str),
    /// A file, the environment or a flag.
    Set(Location),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::System(rule) => f.write_str(rule),
            Self::Set(Location::File { path, line, .. }) => write!(f, "{}:{line}", path.display()),
            Self::Set(place) => write!(f, "{place}"),
        }
    }
}

/// One key with the value that is in force.
#[derive(Clone, Debug)]
pub struct Setting {
    pub key: &'static Key,
    /// Its value; none for an optional key that is not set.
    pub value: Option<Value>,
    pub origin: Origin,
}

/// A loaded configuration.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The values.
    pub config: Config,
    /// The same by key, with their origins.
    pub settings: Vec<Setting>,
    /// The file that was read, if there was one.
    pub file: Option<PathBuf>,
    /// Unusual findings that are no error.
    pub warnings: Vec<String>,
}

/// What a configuration is read from.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The file; without one the default path, where a file is optional.
    pub file: Option<PathBuf>,
    pub environment: BTreeMap<String, String>,
    /// `--data`.
    pub data: Option<PathBuf>,
    /// Whether the process runs as root, which decides the default paths.
    pub root: bool,
}

impl Sources {
    /// The sources of this process, with the values of `--config` and `--data`.
    pub fn of_process(file: Option<PathBuf>, data: Option<PathBuf>) -> Self {
        // A variable that is no UTF-8 text sets nothing.
        let environment =
            std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        Self { file, environment: environment.collect(), data, root: rustix::process::geteuid().is_root() }
    }

    fn apply_flags(&self, values: &mut file::Values) {
        if let Some(data) = &self.data {
            values.insert(("node", "data"), (Value::Text(data.display().to_string()), Location::Flag("--data")));
        }
    }

    fn variable(&self, name: &str) -> Option<&str> {
        // A file of variables with the line ends of Windows leaves one in each value.
        self.environment.get(name).map(|value| value.trim_end_matches('\r')).filter(|value| !value.is_empty())
    }

    /// A directory of the user: `variable` if it is absolute, as XDG requires, else `fallback` in the home directory.
    fn user_directory(&self, variable: &str, fallback: &str) -> Option<PathBuf> {
        let given = self.variable(variable).map(PathBuf::from).filter(|path| path.is_absolute());
        given.or_else(|| Some(Path::new(self.variable("HOME")?).join(fallback)))
    }

    /// The default path of the file.
    pub fn default_path(&self) -> PathBuf {
        if self.root {
            return PathBuf::from("/etc/postroad/postroad.toml");
        }
        let directory = self.user_directory("XDG_CONFIG_HOME", ".config").unwrap_or_default();
        directory.join("postroad/postroad.toml")
    }

    /// The default data directory, and by which rule.
    fn usual_data(&self) -> Result<(PathBuf, &'static str), Failure> {
        if let Some(given) = self.variable("STATE_DIRECTORY") {
            return Ok((state_directory(given), "$STATE_DIRECTORY"));
        }
        if self.root {
            return Ok((PathBuf::from("/var/lib/postroad"), "default as root"));
        }
        match self.user_directory("XDG_STATE_HOME", ".local/state") {
            Some(directory) => Ok((directory.join("postroad"), "default of this user")),
            None => Err(Failure::failed("NO_DATA_DIRECTORY", "this user has no home directory for data")
                .hint("Give a data directory with --data")),
        }
    }
}

/// Reads the configuration from all its sources.
///
/// # Errors
/// `CONFIG_INVALID` with every error, at most [`CONFIG_ERRORS_MAX`] of them; `CONFIG_UNREADABLE` when the file cannot
/// be read.
pub fn load(sources: &Sources) -> Result<Loaded, Failure> {
    let (path, text) = read_file(sources)?;
    let file::Content { mut values, mut lists, errors: mut complaints } =
        file::read(&keys::NODE, &path, text.as_deref().unwrap_or_default());
    complaints.extend(environment::read(sources, &mut values));
    complaints.extend(protected::conflicts(&values));
    sources.apply_flags(&mut values);
    if !complaints.is_empty() {
        return Err(invalid(&complaints, EXAMPLE));
    }
    let settings = settle(sources, values)?;
    let mut config = config(&settings);
    config.balancers = balancers(&path, lists.remove("balancers").unwrap_or_default());
    let warnings = environment::unknown_variables(sources).into_iter().chain(unexpanded(&config.node.data)).collect();
    Ok(Loaded { config, settings, file: text.map(|_| path), warnings })
}

/// The warning of a data directory that an earlier release has made below a directory named `~`.
fn unexpanded(data: &Path) -> Option<String> {
    (data.starts_with("~") || data.starts_with("$HOME") || data.starts_with("${HOME}")).then(|| {
        let data = quoted_path(&Path::new(".").join(data));
        format!("the data directory is {data}, not in the home directory: stop the node, and move it there")
    })
}

/// The files of balancers; a relative path starts at the folder of the file at `path`.
fn balancers(path: &Path, named: BTreeMap<String, Value>) -> BTreeMap<Name, PathBuf> {
    let folder = path.parent().unwrap_or(Path::new(""));
    let of = |(name, file): (String, Value)| {
        (name.parse().expect("the list's names were checked"), folder.join(file.to_string()))
    };
    named.into_iter().map(of).collect()
}

/// The file's path and its content; no content if it is the default one and does not exist.
fn read_file(sources: &Sources) -> Result<(PathBuf, Option<String>), Failure> {
    let path = sources.file.clone().unwrap_or_else(|| sources.default_path());
    match file::read_text(&path) {
        Ok(text) => Ok((path, Some(text))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound && sources.file.is_none() => Ok((path, None)),
        Err(error) => Err(file::unreadable("configuration", &path, &error, EXAMPLE)),
    }
}

pub fn invalid(complaints: &[ConfigError], example: &str) -> Failure {
    let shown = complaints.iter().take(CONFIG_ERRORS_MAX);
    let mut lines: Vec<String> = shown.clone().map(ConfigError::to_string).collect();
    if complaints.len() > CONFIG_ERRORS_MAX {
        lines.push(format!("and {} more", complaints.len() - CONFIG_ERRORS_MAX));
    }
    let message = lines.join("\n");
    let details = shown.map(ConfigError::json).collect::<Vec<_>>();
    let failure =
        Failure::failed("CONFIG_INVALID", message).details(json!({ "errors": details, "count": complaints.len() }));
    if complaints.iter().any(|error| error.is_unknown_name) {
        return failure.hint(format!("Every key with its default: {example}"));
    }
    failure
}

/// Every key with the value in force.
fn settle(sources: &Sources, mut values: file::Values) -> Result<Vec<Setting>, Failure> {
    let mut settings = Vec::with_capacity(KEYS.len());
    for key in KEYS {
        let (value, origin) = match values.remove(&(key.section, key.name)) {
            Some((value, place)) => (Some(value), Origin::Set(place)),
            None => unset(sources, key, &settings)?,
        };
        settings.push(Setting { key, value, origin });
    }
    Ok(settings)
}

/// The value of a key that is not set; `before` are the keys before it.
fn unset(sources: &Sources, key: &'static Key, before: &[Setting]) -> Result<(Option<Value>, Origin), Failure> {
    match (key.section, key.name) {
        ("node", "data") => {
            let (path, rule) = sources.usual_data()?;
            Ok((Some(Value::Text(path.display().to_string())), Origin::System(rule)))
        }
        ("api", "socket") => {
            let socket = path(before, "node", "data").join("api.sock");
            Ok((Some(Value::Text(socket.display().to_string())), Origin::System("in the data directory")))
        }
        _ => {
            let value = key.default.map(|text| key.kind.check_text(text).expect("a test checks every default"));
            Ok((value, Origin::Default))
        }
    }
}

fn text<'a>(settings: &'a [Setting], section: &str, name: &str) -> Option<&'a str> {
    match settings.iter().find(|setting| setting.key.section == section && setting.key.name == name)?.value.as_ref()? {
        Value::Text(text) => Some(text),
        Value::Number(_) | Value::Flag(_) => None,
    }
}

fn path(settings: &[Setting], section: &str, name: &str) -> PathBuf {
    text(settings, section, name).map(PathBuf::from).unwrap_or_default()
}

fn number(settings: &[Setting], section: &str, name: &str) -> u64 {
    let found = settings.iter().find(|setting| setting.key.section == section && setting.key.name == name);
    match found.and_then(|setting| setting.value.as_ref()) {
        Some(Value::Number(number)) => *number,
        _ => 0,
    }
}

/// The addresses and networks of a checked key.
fn sources(text: Option<&str>) -> TrustedSources {
    let texts = text.unwrap_or_default().split(',').map(str::trim).filter(|text| !text.is_empty());
    TrustedSources::parse(texts).expect("the key's kind was checked")
}

/// The settings as types. They are checked, so nothing here fails.
fn config(settings: &[Setting]) -> Config {
    const CHECKED: &str = "the key's kind was checked";
    let name = |section, name| text(settings, section, name).map(|text| text.parse::<Name>().expect(CHECKED));
    let address = |section, name| text(settings, section, name).expect(CHECKED).parse::<SocketAddr>().expect(CHECKED);
    Config {
        node: Node { data: path(settings, "node", "data"), name: name("node", "name") },
        listen: Listen { relay: address("listen", "relay"), outbound: address("listen", "outbound") },
        relay: Relay {
            advertised: text(settings, "relay", "advertised").map(str::to_owned),
            protected: text(settings, "relay", "protected") == Some("on"),
        },
        domain: FailureDomain {
            host: name("domain", "host"),
            power: name("domain", "power"),
            network: name("domain", "network"),
            zone: name("domain", "zone"),
        },
        link: Link {
            flow_wait: Duration::from_secs(number(settings, "link", "flow_wait_seconds")),
            proxy_protocol_from: sources(text(settings, "link", "proxy_protocol_from")),
            allowed_targets: text(settings, "link", "allowed_targets").expect(CHECKED).parse().expect(CHECKED),
        },
        fabric: Fabric { packet_bytes_max: CIRCUIT_PACKET_BYTES },
        log: Log {
            format: if text(settings, "log", "format") == Some("json") { LogFormat::Json } else { LogFormat::Human },
            level: text(settings, "log", "level").expect(CHECKED).to_owned(),
        },
        api: Api { socket: path(settings, "api", "socket") },
        console: Console {
            serve: text(settings, "console", "serve") == Some("on"),
            listen: address("console", "listen"),
            act: text(settings, "console", "act") == Some("on"),
            certificate: text(settings, "console", "certificate").map(PathBuf::from),
            key: text(settings, "console", "key").map(PathBuf::from),
        },
        health: Health {
            dns_listen: text(settings, "health", "dns_listen").map(|text| text.parse().expect(CHECKED)),
            dns_zone: text(settings, "health", "dns_zone").map(str::to_owned),
            dns_name_servers: text(settings, "health", "dns_name_servers").map(str::to_owned),
            dns_command: text(settings, "health", "dns_command").map(PathBuf::from),
            dns_addresses: text(settings, "health", "dns_addresses").map(str::to_owned),
        },
        workload: Workload {
            run: text(settings, "workload", "run") == Some("on"),
            users: text(settings, "workload", "users")
                .map(|list| list.split([',', ' ']).filter(|user| !user.is_empty()).map(str::to_owned).collect()),
            engine: text(settings, "workload", "engine").map(PathBuf::from),
            compose: text(settings, "workload", "compose").map(PathBuf::from),
            docker_config: text(settings, "workload", "docker_config").map(PathBuf::from),
        },
        http: http::read(settings),
        media: media::read(settings),
        alert: alert::read(settings),
        update: Update {
            keys: keys::split_public_keys(text(settings, "update", "keys").unwrap_or_default())
                .map(str::to_owned)
                .collect(),
        },
        balancers: BTreeMap::new(),
    }
}

/// The directory that systemd has made for a service; it separates several by colons.
pub fn state_directory(given: &str) -> PathBuf {
    PathBuf::from(given.split(':').next().unwrap_or(given))
}
