//! Workload options for ports and addresses, and warnings about likely mistakes in them.

use std::collections::BTreeMap;

use postroad_api::types::WorkloadSpec;
use postroad_cluster::{
    id::Name,
    workload::{
        ingress::{HttpAddress, HttpAddresses},
        limits::CONSUMERS_MAX,
    },
};

use super::{
    Entry,
    values::{name_of, one, put},
};
use crate::options::{Key, KeyKind, Kind, Line, ParameterKind, Removal, Section, SectionValues, Show, link::end};

pub(super) const OPTIONS: &[Entry] = &[
    Entry::new(
        "port",
        "PORT",
        Kind::Text,
        "The port that the program listens on at 127.0.0.1, inside its container if it has one. Used by --url, --from \
         and --health",
        |spec| one(spec.port),
        |spec, text| put(&mut spec.port, port(text)),
    )
    .show(Show::Values("port"))
    .key(Key::new(
        "port",
        KeyKind::Number(1, u16::MAX as u32),
        "8080",
        "The port on 127.0.0.1 that the program listens on.",
        "connections from the nodes in [from] are forwarded to this port",
    ))
    .parameter("port", ParameterKind::Number, "The port inside the container"),
    // The command expands these URLs into per-node addresses before it sends the workload.
    Entry::new(
        "url",
        "URL",
        Kind::List,
        "Serve the workload at this URL on every ingress node, such as <https://shop.example.org>; can be repeated, \
         and replaces the previous URLs. With https, plain HTTP requests are redirected. Append #service=NAME or \
         #port=PORT to route requests to a specific service or container port",
        |_| Vec::new(),
        |_, text| check_url(text),
    )
    .key(
        Key::new(
            "url",
            KeyKind::Words,
            "https://shop.example.org",
            "The URL of the workload on every ingress node, or a list of URLs. Append #service=NAME or #port=PORT to \
             route requests to a specific service or port.",
            "a new node gets the URL when the file is applied again",
        )
        .read(|text| Ok(text.split_whitespace().map(|url| url.trim_matches(['\'', '"', ',']).to_owned()).collect())),
    ),
    Entry::new(
        "from",
        "NODE=ADDRESS",
        Kind::List,
        "A node that accepts connections for the workload, and its listen address; can be repeated, and replaces all \
         previous addresses of that node. With a URL such as <https://example.org/shop>, the node acts as an HTTP \
         ingress, as configured under [http] in its postroad.toml. The URL can end in #service=NAME, #port=PORT, \
         #hsts or #redirect=URL",
        |spec| spec.from.iter().map(|(node, addresses)| format!("{node}={addresses}")).collect(),
        add,
    )
    .check(check)
    .displace(|spec, text| _ = spec.from.remove(name_of(text)))
    .removal(Removal {
        flag: "no-from",
        value_name: "NODE",
        help: "Stop accepting connections for the workload on this node; can be repeated",
        check: |_| Ok(()),
        key: name_of,
        remove: |spec, node| spec.from.remove(node).map(drop).ok_or_else(|| format!("has no address on {node}")),
    })
    .show(Show::Lines(show))
    .key(Key::new(
        "from",
        KeyKind::Section(Section {
            values: SectionValues::Items,
            entries_max: Some(CONSUMERS_MAX),
            name: None,
            join: |node, addresses| format!("{node}={}", addresses.trim()),
        }),
        "#ams-1 = \"127.0.0.1:9000\"\n",
        "The nodes that accept connections for the workload, each with its listen address or with a space-separated \
         list of HTTP URLs.",
        "each of these nodes forwards its connections to wherever the workload runs",
    ))
    .parameter("from", ParameterKind::List, "Where clients reach the workload, each as NODE=ADDRESS or NODE=URL"),
];

const FORMS: &str = "expected NODE=ADDRESS:PORT or NODE=URL, such as web-1=127.0.0.1:5432 or web-1=https://example.org";

fn port(text: &str) -> Result<Option<u16>, String> {
    match text.parse() {
        Ok(port @ 1..) => Ok(Some(port)),
        _ if text.is_empty() => Ok(None),
        _ => Err("it must be a number from 1 to 65535".to_owned()),
    }
}

fn check(text: &str) -> Result<(), String> {
    let (node, address) = text.split_once('=').ok_or(FORMS)?;
    node.parse::<Name>().map_err(|error| error.to_string())?;
    match HttpAddresses::new(address) {
        Some(addresses) => addresses.parse_each().map(drop).map_err(|refusal| refusal.to_string()),
        None if end(text).is_ok() => Ok(()),
        None => Err(format!("{address:?} is neither an address with a port nor a URL; {FORMS}")),
    }
}

fn check_url(text: &str) -> Result<(), String> {
    match HttpAddresses::new(text) {
        Some(addresses) => addresses.parse_each().map(drop).map_err(|refusal| refusal.to_string()),
        None if text.is_empty() => Ok(()),
        None => Err("the URL must include a scheme, such as https://shop.example.org".to_owned()),
    }
}

/// Adds an address to a node. A node can have several HTTP addresses but only one TCP address, which the cluster
/// enforces.
fn add(spec: &mut WorkloadSpec, text: &str) -> Result<(), String> {
    let (node, address) = text.split_once('=').ok_or(FORMS)?;
    let all = spec.from.get(node).map_or_else(|| address.to_owned(), |known| format!("{known} {address}"));
    spec.from.insert(node.to_owned(), all);
    Ok(())
}

/// One line per node, sorted by node name.
fn show(spec: &WorkloadSpec) -> Vec<Line> {
    let line = |(node, listen): (&String, &String)| {
        let how = if HttpAddresses::new(listen).is_some() { "HTTP requests for" } else { "connections at" };
        ("from", format!("{node}: configured to accept {how} {listen}"))
    };
    spec.from.iter().map(line).collect()
}

fn http(text: &str) -> Vec<HttpAddress> {
    HttpAddresses::new(text).and_then(|addresses| addresses.parse().ok()).unwrap_or_default()
}

/// Warns about paths that are valid but probably unintended.
pub fn odd_paths(from: &BTreeMap<String, String>) -> Vec<String> {
    let warning = |(node, address): (&String, HttpAddress)| {
        let advice = if address.path.contains(",http") {
            "commas do not separate addresses. Repeat --from for each address"
        } else if address.path.ends_with('*') {
            "* is not a wildcard in a path. Remove it, because an address already matches everything below its path"
        } else {
            return None;
        };
        Some(format!("{node} has the address {address}, but {advice}"))
    };
    let all = from.iter().flat_map(|(node, text)| http(text).into_iter().map(move |address| (node, address)));
    all.filter_map(warning).collect()
}

/// Warns about HTTP addresses that a change removes from a node. `--from` replaces all of a node's addresses, so a user
/// who meant to add one could take a site down without noticing.
pub fn replaced(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) -> Vec<String> {
    let warning = |(node, old): (&String, &String)| {
        let kept = http(after.get(node)?);
        let lost = http(old).into_iter().filter(|old| !kept.iter().any(|address| address.conflicts(old)));
        let lost: Vec<String> = lost.map(|address| address.to_string()).collect();
        (!lost.is_empty()).then(|| {
            format!(
                "{node} no longer serves {}, because --from replaces all addresses of a node. Repeat --from for each \
                 address that you want to keep",
                lost.join(", ")
            )
        })
    };
    before.iter().filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(addresses: &str) -> BTreeMap<String, String> {
        [("edge".to_owned(), addresses.to_owned())].into()
    }

    #[test]
    fn invalid_address_error_shows_both_valid_forms() {
        for text in ["https://a.org", "edge=a.org"] {
            assert!(check(text).is_err_and(|error| error.ends_with(FORMS)), "{text}");
        }
        assert!(check("edge=https://a.org").is_ok() && check("edge=127.0.0.1:80").is_ok());
    }

    #[test]
    fn warns_about_dropped_or_suspicious_addresses() {
        let before = from("http://a.org https://*.b.org");
        let lost = replaced(&before, &from("https://A.org/ https://c.org"));
        assert!(lost.len() == 1 && lost[0].starts_with("edge no longer serves https://*.b.org, because "), "{lost:?}");
        assert!(replaced(&before, &BTreeMap::new()).is_empty(), "an explicit --no-from needs no warning");
        assert!(replaced(&from("127.0.0.1:80"), &from("127.0.0.1:81")).is_empty());

        let odd = odd_paths(&from("http://* http://a.org/api/* http://a.org/b,https://c.org http://a.org/d,e"));
        assert!(odd.len() == 2 && odd[0].contains("not a wildcard") && odd[1].contains("Repeat --from"), "{odd:?}");
    }
}
