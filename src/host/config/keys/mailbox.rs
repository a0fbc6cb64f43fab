//! Parses an email sender with an optional display name.

/// Splits `Name <who@host>` or `who@host` into the name and the address. The name may be empty or quoted.
#[must_use]
pub fn split_mailbox(text: &str) -> Option<(&str, &str)> {
    let (name, address) = text.strip_suffix('>').and_then(|rest| rest.rsplit_once('<')).unwrap_or(("", text));
    let name = name.trim();
    let quoted = name.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    let is_part = |part: &str| !part.is_empty() && !part.contains([' ', '@', '<', '>', ',']);
    let is_address = address.split_once('@').is_some_and(|(who, host)| is_part(who) && is_part(host));
    let is_one = quoted.is_some() || !name.contains(['<', '>', '@']);
    (is_address && is_one && !text.contains(char::is_control)).then_some((quoted.unwrap_or(name), address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sender_is_one_address_with_or_without_a_name() {
        for (text, name) in [
            ("p@example.com", Some("")),
            ("<p@example.com>", Some("")),
            ("Postroad <p@example.com>", Some("Postroad")),
            ("\"Ops, Zürich\" <p@example.com>", Some("Ops, Zürich")),
            ("Postroad p@example.com", None),
            ("Postroad <p@example.com", None),
            ("Postroad <>", None),
            ("q@example.com, p@example.com", None),
            ("Q <q@example.com>, P <p@example.com>", None),
            ("Post\r\nroad <p@example.com>", None),
        ] {
            assert_eq!(split_mailbox(text), name.map(|name| (name, "p@example.com")), "{text}");
        }
    }
}
