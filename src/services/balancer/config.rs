//! Loads a database balancer's TOML configuration file. The entire file is validated before anything starts (DB-40).

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use postroad_cluster::balancer::{
    database::settings::{Engine, Language, Settings},
    limits::{NODES_MAX, PATRONI_PORT_DEFAULT},
    proxy_header::TrustedSources,
};
use postroad_core::collect::Collect;
use postroad_host::{
    config::{
        ConfigError, Location,
        file::{self, Content},
        invalid,
        keys::Value,
    },
    input::{self, pem},
    output::{errors::Failure, shell::quoted_path},
};

use super::{
    keys::SCHEMA,
    probe::{
        custom::Columns,
        settings::{Password, Patroni, ProbeSettings, Tls},
    },
};

/// The variable that holds the monitoring account's password.
pub const PASSWORD_VARIABLE: &str = "POSTROAD_PROXY_PASSWORD";

/// The command that prints a valid example file.
const EXAMPLE: &str = "postroad balancer example";

/// Where the list of nodes comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeSource {
    /// The list is in the file, because the balancer runs standalone.
    Own,
    /// The list is in the cluster state, because the balancer is part of a node (DB-43).
    Cluster,
    /// Either source is allowed, and the list is not used.
    Either,
}

/// The values that a file sets, by section and key. Some are secret, so values are never printed.
#[derive(Clone, Default, PartialEq)]
struct ExplicitValues(BTreeMap<(&'static str, &'static str), Value>);

impl std::fmt::Debug for ExplicitValues {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// The complete configuration of a balancer.
#[derive(Clone, Debug)]
pub struct Config {
    /// The address of the write port.
    pub rw: SocketAddr,
    /// The address of the read port.
    pub ro: Option<SocketAddr>,
    /// The address of the admin port, which serves the status and metrics.
    pub admin: SocketAddr,
    /// The language of errors for clients.
    pub language: Language,
    /// The log file, or `None` for standard error.
    pub log_file: Option<PathBuf>,
    /// The directory for persistent state, if the file sets one.
    pub data: Option<PathBuf>,
    /// The source address of connections to the database nodes.
    pub source: Option<IpAddr>,
    /// Whether connections to the database nodes start with a PROXY header.
    pub proxy_protocol: bool,
    /// The clients that must send a PROXY header.
    pub proxy_protocol_from: TrustedSources,
    /// Addresses of the nodes by id.
    pub nodes: BTreeMap<String, String>,
    /// The probe and routing settings.
    pub settings: Settings,
    /// How nodes are probed.
    pub probe: ProbeSettings,
    /// Warnings about settings that are valid but unusual.
    pub warnings: Vec<String>,
    /// How long a node may be stale before its read connections are closed. `None` means that they are never closed.
    pub(super) stale_grace: Option<Duration>,
    /// The values that the file sets, kept for comparison on reload.
    set: ExplicitValues,
}

impl Config {
    /// Returns the keys whose values differ in `other`. Lists are not compared.
    pub fn changed_keys(&self, other: &Self) -> Vec<String> {
        let ours = &self.set.0;
        let others = &other.set.0;
        let keys: BTreeSet<_> = ours.keys().chain(others.keys()).collect_set();
        let differing = keys.into_iter().filter(|key| ours.get(key) != others.get(key));
        differing.map(|(section, name)| format!("{section}.{name}")).collect()
    }
}

/// Loads the file at `path`. `password` is the password from the environment.
///
/// # Errors
/// Returns `CONFIG_UNREADABLE`, or `CONFIG_INVALID` with every error in the file.
pub fn load(path: &Path, list: NodeSource, password: Option<String>) -> Result<Config, Failure> {
    let text = read(path)?;
    let open_to_others = path.metadata().is_ok_and(|file| file.permissions().mode() & 0o004 != 0);
    let mut config = parse(path, &text, list, password)?;
    let holds =
        |line: &str| line.trim_start().strip_prefix("password").is_some_and(|rest| rest.trim_start().starts_with('='));
    if open_to_others && text.lines().any(holds) {
        config.warnings.push(format!(
            "{} contains a password and is readable by other users: run chmod 600 {}, or set {PASSWORD_VARIABLE} \
             instead",
            path.display(),
            quoted_path(path)
        ));
    }
    Ok(config)
}

/// Reads the admin address from the file at `path`. No other file is opened, because the user who requests the status
/// may not have permission to read it.
///
/// # Errors
/// See [`load`].
pub fn admin_address(path: &Path) -> Result<SocketAddr, Failure> {
    let text = read(path)?;
    let Content { values, errors, .. } = file::read(&SCHEMA, path, &text);
    if !errors.is_empty() {
        return Err(invalid(&errors, EXAMPLE));
    }
    Ok(Reader { values, path, text: &text }.parsed("proxy", "admin").expect("the key's kind was checked"))
}

fn read(path: &Path) -> Result<String, Failure> {
    file::read_text(path).map_err(|error| file::unreadable("configuration", path, &error, EXAMPLE))
}

/// Parses the configuration in `text`, which is the content of the file at `path`.
///
/// # Errors
/// Returns `CONFIG_INVALID` with every error in the file.
pub fn parse(path: &Path, text: &str, list: NodeSource, password: Option<String>) -> Result<Config, Failure> {
    let Content { values, mut lists, errors: mut config_errors } = file::read(&SCHEMA, path, text);
    let reader = Reader { values, path, text };
    let nodes = lists.remove("nodes").unwrap_or_default();
    if config_errors.is_empty() {
        config_errors.extend(reader.missing());
        config_errors.extend(reader.misplaced_nodes(list, nodes.len()));
    }
    if !config_errors.is_empty() {
        return Err(invalid(&config_errors, EXAMPLE));
    }
    let nodes = nodes.into_iter().map(|(node, address)| (node, address.to_string())).collect_map();
    reader.config(nodes, password)
}

struct Reader<'a> {
    values: file::Values,
    path: &'a Path,
    text: &'a str,
}

impl Reader<'_> {
    fn value(&self, section: &str, name: &str) -> Option<Value> {
        let key = SCHEMA.find(section, name).expect("only keys of the schema are read");
        let set = self.values.get(&(key.section, key.name)).map(|(value, _)| value.clone());
        set.or_else(|| key.default.map(|text| key.kind.check_text(text).expect("a test checks every default")))
    }

    fn text(&self, section: &str, name: &str) -> Option<String> {
        self.value(section, name).map(|value| value.to_string())
    }

    fn parsed<T: std::str::FromStr>(&self, section: &str, name: &str) -> Option<T> {
        self.text(section, name)?.parse().ok()
    }

    /// Returns a path setting, resolved relative to the file's directory.
    fn path(&self, section: &str, name: &str) -> Option<PathBuf> {
        Some(self.path.parent().unwrap_or(Path::new("")).join(self.text(section, name)?))
    }

    fn number(&self, section: &str, name: &str) -> u64 {
        self.parsed(section, name).unwrap_or_default()
    }

    fn sources(&self, section: &str, name: &str) -> TrustedSources {
        let texts = self.text(section, name).unwrap_or_default();
        let texts = texts.split(',').map(str::trim).filter(|text| !text.is_empty());
        TrustedSources::parse(texts).expect("the key's kind was checked")
    }

    fn flag(&self, section: &str, name: &str) -> Option<bool> {
        self.parsed(section, name)
    }

    /// Returns an error if the node list is missing, is too long, or is present although the cluster manages it.
    fn misplaced_nodes(&self, list: NodeSource, count: usize) -> Option<ConfigError> {
        let end = self.text.trim_end().len();
        let at = self.text.find("[nodes]").filter(|_| list == NodeSource::Cluster).unwrap_or(end);
        let (message, reason) = match (list, count) {
            (NodeSource::Own, 0) => {
                ("[nodes] is empty, but at least one node is required".to_owned(), "id = \"ADDRESS:PORT\"".to_owned())
            }
            (NodeSource::Own | NodeSource::Either, 0..=NODES_MAX) | (NodeSource::Cluster, 0) => return None,
            (NodeSource::Own | NodeSource::Either, _) => (
                format!("[nodes] lists {count} nodes, but the limit is {NODES_MAX}"),
                "each node needs a probe and a connection".to_owned(),
            ),
            (NodeSource::Cluster, _) => (
                "remove [nodes]: the cluster manages this balancer's list of database nodes".to_owned(),
                "two lists could conflict; use postroad balancer add or postroad balancer set".to_owned(),
            ),
        };
        Some(ConfigError::new(Location::in_file(self.path, self.text, &(at..at)), message, reason))
    }

    /// Returns errors for missing required keys and for inconsistent keys.
    fn missing(&self) -> Vec<ConfigError> {
        let end = self.text.trim_end().len();
        let config_error = |sentence: &str, reason: &str| {
            ConfigError::new(
                Location::in_file(self.path, self.text, &(end..end)),
                sentence.to_owned(),
                reason.to_owned(),
            )
        };
        let mut config_errors = Vec::new();
        let required = [("proxy", "rw"), ("monitor", "user")];
        for (section, name) in required.into_iter().filter(|(section, name)| self.value(section, name).is_none()) {
            let cause = SCHEMA.find(section, name).map_or("", |key| key.reason);
            config_errors.push(config_error(&format!("{section}.{name} is required"), cause));
        }
        let custom = self.text("proxy", "engine").as_deref() == Some("custom");
        if custom && self.value("custom", "query").is_none() {
            config_errors
                .push(config_error("custom.query is required for the custom engine", "this query is the probe"));
        }
        config_errors
    }

    fn engine(&self) -> Engine {
        let protocol = self.text("custom", "protocol");
        match (self.text("proxy", "engine").as_deref(), protocol.as_deref()) {
            (Some("postgres"), _) => Engine::Postgres,
            (Some("mysql"), _) => Engine::Mysql,
            (Some("custom"), Some("postgres")) => Engine::CustomPostgres,
            (Some("custom"), _) => Engine::CustomMysql,
            _ => Engine::Mariadb,
        }
    }

    fn settings(&self) -> Settings {
        Settings {
            period_ms: self.number("monitor", "period_ms"),
            timeout_ms: self.number("monitor", "timeout_ms"),
            unhealthy_after: self.number("monitor", "unhealthy_after"),
            primary_in_ro: self.flag("routing", "primary_in_ro").unwrap_or_default(),
            max_lag_bytes: self.number("routing", "max_lag_bytes"),
            max_lag_seconds: self.number("routing", "max_lag_seconds"),
            active_weight: self.number("routing", "active_weight"),
            connection_reserve: self.number("routing", "connection_reserve"),
            close_rw_on_primary_change: self.flag("routing", "close_rw_on_primary_change").unwrap_or(true),
            cluster: self.text("monitor", "cluster"),
            leader_lock: self.number("monitor", "patroni_port") > 0,
        }
    }

    /// Builds the TLS settings from the keys named by `mode` and `authorities`.
    fn tls(&self, mode: &str, authorities: &str) -> Result<Tls, Failure> {
        let Some(ca) = self.path("monitor", authorities) else {
            return Ok(match self.text("monitor", mode).as_deref() {
                Some("required") => Tls::Required { ca: None },
                Some("disabled") => Tls::Disabled,
                _ => Tls::Preferred,
            });
        };
        let unreadable = |error| {
            let message = format!("could not read monitor.{authorities} {}: {error}", ca.display());
            Failure::failed("TLS_CA_UNREADABLE", message).hint("The file must contain PEM certificates")
        };
        pem::read_certificates(&ca).map(|all| Tls::Required { ca: Some(all.into()) }).map_err(unreadable)
    }

    fn patroni(&self) -> Result<Option<Patroni>, Failure> {
        let tls = self.tls("tls_patroni", "tls_ca_patroni")?;
        // Give Patroni half of the probe timeout, so that a hung agent does not make the entire probe time out.
        let timeout = Duration::from_millis(self.number("monitor", "timeout_ms") / 2);
        Ok(match self.parsed("monitor", "patroni_port") {
            None if self.engine() == Engine::Postgres => {
                Some(Patroni { port: PATRONI_PORT_DEFAULT, is_configured: false, timeout, tls })
            }
            None | Some(0) => None,
            Some(port) => Some(Patroni { port, is_configured: true, timeout, tls }),
        })
    }

    fn columns(&self) -> Option<Columns> {
        let column = |name| self.text("custom", name);
        let required = |name| column(name).unwrap_or_default();
        Some(Columns {
            query: column("query")?,
            identity: required("identity"),
            epoch: required("epoch"),
            role: required("role"),
            role_primary: required("role_primary"),
            role_secondary: required("role_secondary"),
            role_none: required("role_none"),
            writable: column("writable"),
            replicas: column("replicas"),
            position: column("position"),
            connections: column("connections"),
            connections_max: column("connections_max"),
            active: column("active"),
        })
    }

    /// Picks the password from the environment, the configuration or the password file, in that order.
    fn password(&self, environment: Option<String>) -> Result<Password, Failure> {
        if let Some(text) = environment.or_else(|| self.text("monitor", "password")) {
            return Ok(Password::Text(text));
        }
        let Some(path) = self.path("monitor", "password_file") else { return Ok(Password::None) };
        match input::read_secret(&path) {
            Ok(_) if path.is_file() => Ok(Password::File(path)),
            // Keep the text instead of rereading the file for each connection, because a pipe can be read only once.
            Ok(text) => Ok(Password::Text(text)),
            Err(error) => {
                let message = format!("could not read monitor.password_file {}: {error}", path.display());
                Err(Failure::failed("PASSWORD_FILE_UNREADABLE", message)
                    .hint("The file must contain only the password"))
            }
        }
    }

    fn config(&self, nodes: BTreeMap<String, String>, password: Option<String>) -> Result<Config, Failure> {
        const CHECKED: &str = "the key's kind was checked";
        let engine = self.engine();
        let source = self.parsed("proxy", "source");
        let by_default = matches!(engine, Engine::Mariadb | Engine::Mysql);
        let proxy_protocol = self.flag("routing", "proxy_protocol").unwrap_or(by_default);
        let mut warnings = Vec::new();
        if by_default && !proxy_protocol {
            warnings.push(
                "the nodes see this balancer's address instead of each client's, because routing.proxy_protocol is \
                 false. They also use that address to select accounts and to block clients after failed logins"
                    .to_owned(),
            );
        }
        if engine == Engine::Mysql && self.flag("routing", "proxy_protocol").is_none() {
            warnings.push(
                "Oracle's MySQL does not support PROXY headers. Set [routing] proxy_protocol = false. Set it to true \
                 only if the nodes run Percona Server, or are behind a link that removes the headers"
                    .to_owned(),
            );
        }
        let probe = ProbeSettings {
            engine,
            user: self.text("monitor", "user").expect(CHECKED),
            password: self.password(password)?,
            database: self.text("monitor", "database").expect(CHECKED),
            tls: self.tls("tls", "tls_ca")?,
            source,
            proxy_protocol,
            epoch_query: self.text("monitor", "epoch_query"),
            circular_replication: self.flag("monitor", "circular_replication").unwrap_or_default(),
            columns: self.columns(),
            patroni: self.patroni()?,
            timeout: Duration::from_millis(self.settings().timeout_ms),
        };
        Ok(Config {
            rw: self.parsed("proxy", "rw").expect(CHECKED),
            ro: self.parsed("proxy", "ro"),
            admin: self.parsed("proxy", "admin").expect(CHECKED),
            language: if self.text("proxy", "language").as_deref() == Some("fr") { Language::Fr } else { Language::En },
            log_file: self.path("proxy", "log_file"),
            data: self.path("proxy", "data"),
            source,
            proxy_protocol,
            proxy_protocol_from: self.sources("proxy", "proxy_protocol_from"),
            nodes,
            settings: self.settings(),
            probe,
            warnings,
            stale_grace: match self.number("routing", "close_ro_after_lag_seconds") {
                0 => None,
                seconds => Some(Duration::from_secs(seconds)),
            },
            set: ExplicitValues(self.values.iter().map(|(key, (value, _))| (*key, value.clone())).collect_map()),
        })
    }
}
