//! The `--publish` option, which says who can reach a port that a Compose file publishes without an address.

use postroad_api::types::ports::PortRange;
use postroad_cluster::workload::container::{ContainerKind, port_access::PortAccess};

use super::{Entry, values::items};
use crate::options::{Argument, Key, KeyKind, Kind, ParameterKind, Rule, Show};

pub(super) const OPTIONS: &[Entry] = &[Entry::new(
    "publish",
    "SERVICE:PORT=ACCESS",
    Kind::List,
    "Who can reach a port that the Compose file publishes without an address; can be repeated. `local` binds it to \
     127.0.0.1, and `public` binds it to all addresses, which bypasses the host's firewall",
    |spec| {
        let answers = spec.containers.iter().flat_map(|containers| &containers.port_access);
        answers.map(|(ports, access)| format!("{ports}={}", access.as_str())).collect()
    },
    |spec, text| {
        let (ports, access) = answer(text)?;
        if let Some(containers) = &mut spec.containers {
            match access {
                Some(access) => containers.port_access.insert(ports.to_string(), access),
                None => containers.port_access.remove(&ports.to_string()),
            };
        }
        Ok(())
    },
)
.clear(|before, text| {
    let (ports, _) = answer(text).ok()?;
    let was_answered = before.containers.as_ref()?.port_access.contains_key(&ports.to_string());
    (!was_answered).then(|| Argument::new("publish", &format!("{ports}=")))
})
.rules(&[Rule::NeedsRestart])
.applies(|spec| spec.kind() == Some(ContainerKind::Compose))
.show(Show::Values("publish"))
.key(
    Key::new(
        "publish",
        KeyKind::Items,
        "db:5432=local, git:2222=public",
        "With compose: who can reach each port that is published without an address, as SERVICE:PORT=local or public.",
        "a published port bypasses the host's firewall",
    )
    .read(|text| Ok(items(text))),
)
.parameter("publish", ParameterKind::List, "Who can reach each published port, as SERVICE:PORT=local or public")];

/// Parses `SERVICE:PORT=ACCESS`. An empty access removes the stored answer.
pub(crate) fn answer(text: &str) -> Result<(PortRange, Option<PortAccess>), String> {
    let wrong = || {
        "expected SERVICE:PORT=local or SERVICE:PORT=public, such as db:5432=local or vpn:51820/udp=public. The ports \
         themselves are listed in the Compose file"
            .to_owned()
    };
    let (ports, access) = text.split_once('=').ok_or_else(wrong)?;
    let ports = PortRange::parse(ports).ok_or_else(wrong)?;
    if access.is_empty() {
        return Ok((ports, None));
    }
    Ok((ports, Some(PortAccess::parse(access).ok_or_else(wrong)?)))
}
