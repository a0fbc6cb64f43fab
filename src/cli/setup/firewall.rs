//! Builds the instructions for opening ports in the firewall that `look.sh` found on a host.

use super::facts::Facts;

/// Whether the host filters incoming traffic.
pub(super) fn is_present(facts: &Facts) -> bool {
    facts.has("ufw")
        || facts.has("firewalld")
        || !iptables_tools(facts).is_empty()
        || !nftables_chains(facts).is_empty()
}

/// Returns which of `iptables` and `ip6tables` have rules that may drop packets. Rules that ufw or firewalld manage
/// must be changed with those tools instead.
fn iptables_tools(facts: &Facts) -> Vec<&'static str> {
    if facts.has("ufw") || facts.has("firewalld") {
        return Vec::new();
    }
    ["iptables", "ip6tables"].into_iter().filter(|tool| facts.has(tool)).collect()
}

/// Returns each chain as its family, table and name. The operator pastes these into a shell, so they must not contain
/// shell metacharacters.
fn nftables_chains(facts: &Facts) -> Vec<&str> {
    let is_plain = |word: &str| {
        word.starts_with(|ch: char| ch.is_ascii_alphabetic())
            && word.chars().all(|ch| ch.is_ascii_alphanumeric() || "-_.".contains(ch))
    };
    facts.all("nftables").filter(|chain| chain.split(' ').count() == 3 && chain.split(' ').all(is_plain)).collect()
}

/// Explains how to open these ports, each paired with `tcp` or `udp`. `facts` is `None` if the host was not inspected.
/// Nothing follows a command on its line, so that it is easy to copy.
pub(super) fn advice(node: &str, facts: Option<&Facts>, ports: &[(u16, &str)]) -> String {
    let names: Vec<String> = ports.iter().map(|(port, protocol)| format!("{port}/{protocol}")).collect();
    let listed = names.join(" and ");
    let Some(facts) = facts else {
        return format!("Open {listed} in the firewall on {node} and in your provider's firewall");
    };
    if !is_present(facts) {
        return format!("No firewall was found on {node}. Open {listed} in your provider's firewall");
    }
    let mut commands = Vec::new();
    if facts.has("ufw") {
        commands.extend(names.iter().map(|name| format!("ufw allow {name}")));
    }
    if facts.has("firewalld") {
        let flags: Vec<String> = names.iter().map(|name| format!("--add-port={name}")).collect();
        commands.push(format!("firewall-cmd --permanent {} && firewall-cmd --reload", flags.join(" ")));
    }
    // Insert the rule, because an appended rule would come after the rule that drops everything else.
    let mut files = Vec::new();
    for tool in iptables_tools(facts) {
        for (port, protocol) in ports {
            commands.push(format!("{tool} -I INPUT -p {protocol} --dport {port} -j ACCEPT"));
        }
        files.push(if tool == "iptables" { "/etc/iptables/rules.v4" } else { "/etc/iptables/rules.v6" });
    }
    // A packet must pass every chain, even if another chain has accepted it.
    for chain in nftables_chains(facts) {
        for (port, protocol) in ports {
            commands.push(format!("nft insert rule {chain} {protocol} dport {port} accept"));
        }
        files.push("/etc/nftables.conf");
    }
    files.dedup();
    let run = format!("On {node}, run: {}", commands.join(" && "));
    if files.is_empty() {
        return run;
    }
    format!(
        "{run}\nTo keep these rules after {node} reboots, also add them to its saved rules, such as {}",
        files.join(" and ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_matches_detected_firewall() {
        for (found, expected) in [
            ("ufw;iptables;ip6tables", "On a, run: ufw allow 9443/udp"),
            ("firewalld;iptables", "On a, run: firewall-cmd --permanent --add-port=9443/udp && firewall-cmd --reload"),
            ("iptables", "On a, run: iptables -I INPUT -p udp --dport 9443 -j ACCEPT"),
            ("ip6tables", "On a, run: ip6tables -I INPUT -p udp --dport 9443 -j ACCEPT"),
            ("nftables inet filter input", "On a, run: nft insert rule inet filter input udp dport 9443 accept"),
            (
                "ufw;nftables ip own in",
                "On a, run: ufw allow 9443/udp && nft insert rule ip own in udp dport 9443 accept",
            ),
            ("nftables inet $(id) input", "No firewall was found on a. Open 9443/udp in your provider's firewall"),
            ("", "No firewall was found on a. Open 9443/udp in your provider's firewall"),
        ] {
            let facts = Facts::parse(&format!(";{found}").replace(';', "\n@postroad "));
            let text = advice("a", Some(&facts), &[(9443, "udp")]);
            assert_eq!(text.lines().next(), Some(expected));
            assert_eq!(text.contains("reboots"), text.contains(" -I ") || text.contains("nft "), "{text}");
        }
    }
}
