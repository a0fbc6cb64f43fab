//! Checks the files, directories and ports that a valid configuration refers to, as a node does at startup.
//!
//! A problem is only a warning if it depends on something that may differ for the running node, such as its user or the
//! host's addresses.

use std::{
    env, fs,
    io::ErrorKind,
    net::{SocketAddr, UdpSocket},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use postroad_cluster::address::listeners_conflict;
use postroad_host::{
    api::socket,
    config::{Config, Loaded, Location, Origin, keys::Kind},
    input::{self, pem},
    output::{errors::Failure, format, shell::quoted_path},
    system::{
        certificate::{CertificateFiles, ServerCertificate},
        disk::{DataDirectory, DiskError},
    },
};
use postroad_services::{
    alert::{SystemAlertSender, check_mail_server},
    balancer::configs::BalancerConfigs,
    health::dns,
    ingress, media,
};
use postroad_trust::certificate_ends;

/// Runs all checks and returns the warnings.
///
/// # Errors
/// Returns the first failure, with any other failures included in its message.
pub(in crate::cli) fn check(loaded: &Loaded) -> Result<Vec<String>, Failure> {
    let config = &loaded.config;
    let mut warnings = relative_paths(loaded);
    let mut balancer_ports = Vec::new();
    let results = [
        SystemAlertSender::new(&config.alert).map(drop),
        ingress::check(&config.http),
        media::port::check(&config.media),
        BalancerConfigs::load(&config.balancers).map(|balancers| {
            warnings.extend(balancers.warnings().cloned());
            balancer_ports.extend(balancers.addresses());
        }),
        CertificateFiles::of_console(&config.console)
            .and_then(|files| files.map(ServerCertificate::read).transpose())
            .map(drop),
        dns::check(&config.health).map(drop),
        config.alert.secret_file.as_deref().map_or(Ok(()), alert_secret),
        config.alert.command.as_deref().map_or(Ok(()), |path| runnable("alert.command", path)),
        config.health.dns_command.as_deref().map_or(Ok(()), |path| runnable("health.dns_command", path)),
        dns::host::SystemDnsHost::new(config).map(drop),
        data_directory(loaded, &mut warnings),
        api_socket(config, &mut warnings),
        ports(loaded, &balancer_ports, &mut warnings),
    ];
    let mut failures: Vec<Failure> = results.into_iter().filter_map(Result::err).collect();
    if failures.len() > 1 {
        let message = failures.iter().map(Failure::to_string).collect::<Vec<_>>().join("\n");
        let hint = format!("Fix these {} errors and run the check again", failures.len());
        return Err(Failure { message, ..failures.swap_remove(0) }.hint(hint));
    }
    warnings.extend(expired_certificates(config));
    if let Some(Err(failure)) = config.alert.mail_server.as_deref().map(check_mail_server) {
        warnings.push(failure.message);
    }
    if config.workload.engine.is_some() && !config.workload.run {
        warnings.push("workload.engine has no effect while workload.run is off".to_owned());
    }
    if is_set(loaded, "link.flow_wait_seconds") {
        let hint = "postroad setting set flow_wait_seconds 60";
        warnings.push(format!("link.flow_wait_seconds has no effect. Use the cluster setting instead: {hint}"));
    }
    failures.pop().map_or(Ok(warnings), Err)
}

fn is_set(loaded: &Loaded, key: &str) -> bool {
    loaded.settings.iter().any(|setting| setting.key.path() == key && matches!(setting.origin, Origin::Set(_)))
}

/// Warns about relative paths in the file. They may work here, but a service has a different working directory.
fn relative_paths(loaded: &Loaded) -> Vec<String> {
    let in_file = loaded.settings.iter().filter(|setting| matches!(setting.origin, Origin::Set(Location::File { .. })));
    in_file
        .filter(|setting| setting.key.kind == Kind::Path)
        .filter(|setting| setting.value.as_ref().is_some_and(|path| Path::new(&path.to_string()).is_relative()))
        .map(|setting| {
            format!("{} is a relative path, so it depends on the node's working directory", setting.key.path())
        })
        .collect()
}

fn unusable(key: &str, path: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::failed("CONFIG_INVALID", format!("could not use {key} {}: {why}", path.display()))
}

fn alert_secret(path: &Path) -> Result<(), Failure> {
    let unusable = |why: String| unusable("alert.secret_file", path, why);
    let secret = input::read_bytes(path, input::SECRET_BYTES_MAX).map_err(|error| unusable(error.to_string()))?;
    if input::decode(&secret).is_ok_and(|text| text.trim_ascii().is_empty()) {
        return Err(unusable("it is empty".to_owned()));
    }
    if fs::metadata(path).is_ok_and(|found| found.permissions().mode() & 0o077 != 0) {
        return Err(
            unusable("other users can read it".to_owned()).hint(format!("Run: chmod 600 {}", quoted_path(path)))
        );
    }
    Ok(())
}

fn runnable(key: &str, path: &Path) -> Result<(), Failure> {
    let unusable = |why: &str| unusable(key, path, why);
    let is_bare = path.parent() == Some(Path::new(""));
    let searched = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    let in_path = env::split_paths(&searched).map(|folder| folder.join(path)).find(|found| is_bare && found.is_file());
    let program = in_path.as_deref().unwrap_or(path);
    if !program.is_file() || (is_bare && in_path.is_none()) {
        return Err(unusable("program not found").hint("Use its absolute path, without arguments"));
    }
    rustix::fs::access(program, rustix::fs::Access::EXEC_OK).map_err(|_| {
        unusable("it is not executable by this user").hint(format!("Run: chmod +x {}", quoted_path(program)))
    })
}

fn data_directory(loaded: &Loaded, warnings: &mut Vec<String>) -> Result<(), Failure> {
    let data = &loaded.config.node.data;
    match DataDirectory::check(data) {
        Err(DiskError::OtherOwner { path, owner, user }) if path != *data => {
            Err(DiskError::OtherOwner { path, owner, user }.into())
        }
        Err(error @ (DiskError::OtherOwner { .. } | DiskError::System { .. })) => {
            // A service runs as its own user, and systemd creates the default directory for that user.
            warnings.extend(
                is_set(loaded, "node.data").then(|| format!("the node would fail to start as this user: {error}")),
            );
            Ok(())
        }
        checked => Ok(checked?),
    }
}

fn api_socket(config: &Config, warnings: &mut Vec<String>) -> Result<(), Failure> {
    let path = &config.api.socket;
    socket::refuse_foreign(path)?;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty() && !config.node.data.starts_with(folder));
    match folder.filter(|folder| folder.try_exists().is_ok_and(|exists| !exists)) {
        // Directories under `/run` are created at every start.
        Some(folder) if folder.starts_with("/run") => {
            warnings.push(format!(
                "the node cannot start until {} exists, which is the directory of api.socket",
                folder.display()
            ));
            Ok(())
        }
        Some(folder) => Err(unusable("api.socket", path, "its directory does not exist")
            .hint(format!("Run: mkdir -p {}", quoted_path(folder)))),
        None => Ok(()),
    }
}

fn ports(loaded: &Loaded, balancers: &[(String, SocketAddr)], warnings: &mut Vec<String>) -> Result<(), Failure> {
    let Config { listen, console, health, http, media, .. } = &loaded.config;
    // `(key, address, uses TCP, uses UDP)`
    let all = [
        ("listen.relay", Some(listen.relay), true, true),
        ("listen.outbound", Some(listen.outbound), false, true),
        ("console.listen", console.serve.then_some(console.listen), true, false),
        ("health.dns_listen", health.dns_listen, true, true),
        ("http.listen", http.listen, true, false),
        // The ingress reports its own error if both addresses are identical.
        ("http.listen_tls", http.listen_tls.filter(|_| http.listen_tls != http.listen), true, false),
        ("media.listen", media.listen, false, true),
    ];
    let own = all.into_iter().filter_map(|(key, address, tcp, udp)| Some((key, address?, tcp, udp)));
    let used: Vec<_> =
        own.chain(balancers.iter().map(|(key, address)| (key.as_str(), *address, true, false))).collect();
    let is_chosen = |key: &str| is_set(loaded, key) || balancers.iter().any(|(known, _)| known == key);
    for (index, &(key, address, tcp, udp)) in used.iter().enumerate() {
        if is_chosen(key) && is_foreign(address) {
            warnings.push(format!("{key} is {address}, which is not currently an address of this host"));
        }
        for &(other_key, other, other_tcp, other_udp) in &used[..index] {
            if ((tcp && other_tcp) || (udp && other_udp)) && collide(address, other) {
                let message = format!("{key} ({address}) conflicts with {other_key} ({other})");
                // A default address may be unused. For example, only relays listen on `listen.relay`.
                if is_chosen(key) && is_chosen(other_key) {
                    return Err(Failure::failed("CONFIG_INVALID", message).hint("Use a different port for each"));
                }
                warnings.push(message);
            }
        }
    }
    Ok(())
}

fn is_foreign(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

/// Returns whether two listeners conflict. IPv4 and IPv6 addresses conflict only through the IPv6 wildcard, which binds
/// both families.
fn collide(one: SocketAddr, other: SocketAddr) -> bool {
    let is_dual = |address: SocketAddr| address.is_ipv6() && address.ip().is_unspecified();
    let share_family = one.is_ipv4() == other.is_ipv4() || is_dual(one) || is_dual(other);
    one.port() > 0 && share_family && listeners_conflict(one, other)
}

fn expired_certificates(config: &Config) -> impl Iterator<Item = String> {
    let Config { console, http, media, .. } = config;
    let files = [("console", &console.certificate), ("http", &http.certificate), ("media", &media.certificate)];
    files.into_iter().filter_map(|(section, file)| {
        let chain = pem::read_certificates(file.as_deref().filter(|file| file.is_file())?).ok()?;
        let ends = certificate_ends(chain.first()?)?;
        let now = format::now();
        let when = format::relative_time(ends, now);
        (ends < now).then(|| format!("{section}.certificate expired {when}, so clients will reject it"))
    })
}
