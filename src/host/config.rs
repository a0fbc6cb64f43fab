//! Loads a node's configuration. Cluster-wide settings are stored in the Raft log instead.
//!
//! Precedence is flags, then the environment, then the file, then the defaults. [`keys::KEYS`] is the only list of
//! keys, and drives parsing, validation, the example file and `config show`.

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

/// The command that prints an example configuration.
const EXAMPLE: &str = "postroad config example";

/// The complete configuration of this node.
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
    /// `[balancers]`: each balancer's configuration file, by balancer name.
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
    /// The address on which sessions are accepted.
    pub relay: SocketAddr,
    /// The source address of outgoing sessions and circuits.
    pub outbound: SocketAddr,
}

/// The relay on this node.
#[derive(Clone, Debug, PartialEq)]
pub struct Relay {
    /// The `host:port` that other nodes connect to.
    pub advertised: Option<String>,
    /// Whether this host only relays and votes, and rejects all other work from the cluster.
    pub protected: bool,
}

/// The links of this node.
#[derive(Clone, Debug, PartialEq)]
pub struct Link {
    /// How long flows wait when no relay can be reached: 1 s to 1 h.
    pub flow_wait: Duration,
    /// The sources whose connections to links start with a PROXY header.
    pub proxy_protocol_from: TrustedSources,
    /// The targets that links may connect to from this node.
    pub allowed_targets: AllowedTargets,
}

/// Circuits to other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fabric {
    /// The maximum size of an outgoing QUIC packet, in bytes. It is always 1,200, regardless of the key.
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
    /// Human-readable text.
    Human,
    /// One JSON object per line.
    Json,
}

/// The API on this host.
#[derive(Clone, Debug, PartialEq)]
pub struct Api {
    /// The path of the Unix socket.
    pub socket: PathBuf,
}

/// The console on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Console {
    /// Whether the console is enabled.
    pub serve: bool,
    /// The listen address.
    pub listen: SocketAddr,
    /// Whether holders of a token with the `act` role may perform actions.
    pub act: bool,
    /// The TLS certificate for remote clients.
    pub certificate: Option<PathBuf>,
    /// The certificate's key.
    pub key: Option<PathBuf>,
}

/// Mesh health on this host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// The address of the DNS server.
    pub dns_listen: Option<SocketAddr>,
    /// The zone that the DNS server is authoritative for.
    pub dns_zone: Option<String>,
    /// The comma-separated names in the zone's NS records.
    pub dns_name_servers: Option<String>,
    #[doc(hidden)]
    pub dns_command: Option<PathBuf>,
    #[doc(hidden)]
    pub dns_addresses: Option<String>,
}

/// Workloads on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Workload {
    /// Whether this host runs workloads.
    pub run: bool,
    /// The users that workloads may run as. An entry of the form `USER:GROUP` also allows that group.
    pub users: Option<Vec<String>>,
    /// The socket of the container engine. If unset, the node does not connect to any engine.
    pub engine: Option<PathBuf>,
    /// The Compose program.
    pub compose: Option<PathBuf>,
    /// The directory with the credentials for registries.
    pub docker_config: Option<PathBuf>,
}

/// Updates of this host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Update {
    /// The public keys that are trusted to sign releases.
    pub keys: Vec<String>,
}

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Default,
    /// A system-dependent default. The text names the variable or rule that it came from.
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

/// A key and its effective value.
#[derive(Clone, Debug)]
pub struct Setting {
    pub key: &'static Key,
    /// The value, or `None` for an optional key that is not set.
    pub value: Option<Value>,
    pub origin: Origin,
}

/// A loaded configuration.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The effective settings.
    pub config: Config,
    /// The same values by key, with their origins.
    pub settings: Vec<Setting>,
    /// The file that was read, if there was one.
    pub file: Option<PathBuf>,
    /// Warnings about unusual but valid settings.
    pub warnings: Vec<String>,
}

/// The inputs from which a configuration is loaded.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The configuration file. If `None`, the default path is used and the file is optional.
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
        // Variables that are not valid UTF-8 are ignored.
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
        // An environment file with Windows line endings leaves a carriage return in each value.
        self.environment.get(name).map(|value| value.trim_end_matches('\r')).filter(|value| !value.is_empty())
    }

    /// Returns `variable` if it is an absolute path, as XDG requires, or else `fallback` in the home directory.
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

    /// Returns the default data directory and the rule that selected it.
    fn default_data_directory(&self) -> Result<(PathBuf, &'static str), Failure> {
        if let Some(given) = self.variable("STATE_DIRECTORY") {
            return Ok((state_directory(given), "$STATE_DIRECTORY"));
        }
        if self.root {
            return Ok((PathBuf::from("/var/lib/postroad"), "default for root"));
        }
        match self.user_directory("XDG_STATE_HOME", ".local/state") {
            Some(directory) => Ok((directory.join("postroad"), "default for this user")),
            None => Err(Failure::failed(
                "NO_DATA_DIRECTORY",
                "no default data directory, because this user has no home directory",
            )
            .hint("Specify a data directory with --data")),
        }
    }
}

/// Loads the configuration from all sources.
///
/// # Errors
/// Returns `CONFIG_INVALID` with up to [`CONFIG_ERRORS_MAX`] errors, or `CONFIG_UNREADABLE` if the file cannot be read.
pub fn load(sources: &Sources) -> Result<Loaded, Failure> {
    let (path, text) = read_file(sources)?;
    let file::Content { mut values, mut lists, errors: mut config_errors } =
        file::read(&keys::NODE, &path, text.as_deref().unwrap_or_default());
    config_errors.extend(environment::read(sources, &mut values));
    config_errors.extend(protected::conflicts(&values));
    sources.apply_flags(&mut values);
    if !config_errors.is_empty() {
        return Err(invalid(&config_errors, EXAMPLE));
    }
    let settings = resolve_values(sources, values)?;
    let mut config = config(&settings);
    config.balancers = balancers(&path, lists.remove("balancers").unwrap_or_default());
    let warnings = environment::unknown_variables(sources).into_iter().chain(unexpanded(&config.node.data)).collect();
    Ok(Loaded { config, settings, file: text.map(|_| path), warnings })
}

/// Returns a warning if an earlier release created the data directory under a literal `~` or `$HOME`.
fn unexpanded(data: &Path) -> Option<String> {
    (data.starts_with("~") || data.starts_with("$HOME") || data.starts_with("${HOME}")).then(|| {
        let data = quoted_path(&Path::new(".").join(data));
        format!("the data directory is {data}, which is not in the home directory: stop the node and move it there")
    })
}

/// Resolves the balancers' file paths. Relative paths are relative to the directory of the file at `path`.
fn balancers(path: &Path, named: BTreeMap<String, Value>) -> BTreeMap<Name, PathBuf> {
    let folder = path.parent().unwrap_or(Path::new(""));
    let parse_entry = |(name, file): (String, Value)| {
        (name.parse().expect("the list's names were checked"), folder.join(file.to_string()))
    };
    named.into_iter().map(parse_entry).collect()
}

/// Returns the file's path and content. The content is `None` if the default file does not exist.
fn read_file(sources: &Sources) -> Result<(PathBuf, Option<String>), Failure> {
    let path = sources.file.clone().unwrap_or_else(|| sources.default_path());
    match file::read_text(&path) {
        Ok(text) => Ok((path, Some(text))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound && sources.file.is_none() => Ok((path, None)),
        Err(error) => Err(file::unreadable("configuration", &path, &error, EXAMPLE)),
    }
}

pub fn invalid(config_errors: &[ConfigError], example: &str) -> Failure {
    let shown = config_errors.iter().take(CONFIG_ERRORS_MAX);
    let mut lines: Vec<String> = shown.clone().map(ConfigError::to_string).collect();
    if config_errors.len() > CONFIG_ERRORS_MAX {
        lines.push(format!("and {} more", config_errors.len() - CONFIG_ERRORS_MAX));
    }
    let message = lines.join("\n");
    let details = shown.map(ConfigError::json).collect::<Vec<_>>();
    let failure =
        Failure::failed("CONFIG_INVALID", message).details(json!({ "errors": details, "count": config_errors.len() }));
    if config_errors.iter().any(|error| error.is_unknown_name) {
        return failure.hint(format!("To list all keys and their defaults, run: {example}"));
    }
    failure
}

/// Determines the effective value of every key.
fn resolve_values(sources: &Sources, mut values: file::Values) -> Result<Vec<Setting>, Failure> {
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

/// Returns the default for an unset key. `before` holds the keys that have already been resolved.
fn unset(sources: &Sources, key: &'static Key, before: &[Setting]) -> Result<(Option<Value>, Origin), Failure> {
    match (key.section, key.name) {
        ("node", "data") => {
            let (path, rule) = sources.default_data_directory()?;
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
    text(settings, section, name).map_or_default(PathBuf::from)
}

fn number(settings: &[Setting], section: &str, name: &str) -> u64 {
    let found = settings.iter().find(|setting| setting.key.section == section && setting.key.name == name);
    match found.and_then(|setting| setting.value.as_ref()) {
        Some(Value::Number(number)) => *number,
        _ => 0,
    }
}

/// Parses the addresses and networks of a validated key.
fn sources(text: Option<&str>) -> TrustedSources {
    let texts = text.unwrap_or_default().split(',').map(str::trim).filter(|text| !text.is_empty());
    TrustedSources::parse(texts).expect("the key's kind was checked")
}

/// Converts the settings into typed values. They are already validated, so this cannot fail.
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

/// Returns the first of the colon-separated state directories that systemd created for the service.
pub fn state_directory(given: &str) -> PathBuf {
    PathBuf::from(given.split(':').next().unwrap_or(given))
}
