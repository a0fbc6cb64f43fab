//! Tests the variations that arise when users save and paste configurations. Each must give the same result, or an
//! error that explains the cause without revealing a secret.

use std::fs;

use super::folder::Folder;

const NODE: &str = "# Zürich\n[node]\nname = \"web-1\"\n[fabric]\npacket_bytes_max = 1400\n[link]\n\
                    proxy_protocol_from = \"10.0.0.7, 10.1.0.0/24\"\n[relay]\nadvertised = \"a.example.org:9443\"\n\
                    [log]\nformat = \"json\"\n[workload]\nrun = \"on\"\n";
const MEDIA: &str = "# Zürich\nmode = \"redirect\"\nhash_fields = 3\n[relays.ams]\naddress = \"a.example.org:9443\"\n\
                     drain = true\n";

/// Sample files, each with a command that prints everything that it parsed.
const SAMPLES: [(&str, &str); 2] =
    [(NODE, "config show --json --config file.toml"), (MEDIA, "balancer check --json file.toml")];

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

fn windows_1252(text: &str) -> Vec<u8> {
    text.chars().map(|ch| u8::try_from(ch).unwrap()).collect()
}

#[test]
fn other_encodings_line_endings_and_spellings_give_the_same_result() {
    let folder = Folder::new();
    for (text, command) in SAMPLES {
        let result = |content: &[u8]| {
            folder.write("file.toml", content);
            folder.run(command)
        };
        let expected = result(text.as_bytes());
        assert_eq!(expected.0, 0, "{expected:?}");
        let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let saved = [
            marked.clone().into_bytes(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(text, u16::to_le_bytes),
            windows_1252(text),
        ];
        let typed = [
            ("\n", "\r"),
            ("\n", " \t\n"),
            ("\"on\"", "true"),
            ("\"on\"", "\"Yes\""),
            ("\"json\"", "\"JSON\""),
            ("\"redirect\"", "\"Redirect \""),
            ("true", "\"on\""),
            ("1400", "\"1400\""),
            ("org:9443", "org.:9443 "),
            ("\"10.0.0.7, 10.1.0.0/24\"", "[\"10.0.0.7\", \"10.1.0.0/24\"]"),
        ];
        let typed = typed.iter().filter(|(usual, _)| text.contains(usual));
        for content in saved.into_iter().chain(typed.map(|(usual, other)| text.replace(usual, other).into_bytes())) {
            assert_eq!(result(&content), expected, "{:?}", String::from_utf8_lossy(&content));
        }
    }
}

#[test]
fn explains_unreadable_file_and_never_suggests_overwriting_it() {
    let folder = Folder::new();
    for (text, command) in SAMPLES {
        for (content, cause) in [
            (windows_1252(&text.replace("a.example", "ä.example").replace("Zürich", "")), "may be Windows-1252"),
            (format!("```toml\n{text}```\n").into_bytes(), "a Markdown code fence"),
            (text.replace("\"a.example.org:9443\"", "“a.example.org:9443”").into_bytes(), "typographic quotation mark"),
            (text.replace(" = ", "\u{a0}= ").into_bytes(), "a no-break space"),
            (text.replace("\n[rel", "\n\u{feff}[rel").into_bytes(), "a byte order mark"),
            (text.replace("a.example.org", "127.0.0.256").into_bytes(), "four numbers from 0 to 255"),
            (text.replace("a.example.org", "0.0.0.0").into_bytes(), "wildcard address for listening"),
            (text.repeat(5_000).into_bytes(), "size limit of 256 KiB"),
        ] {
            folder.write("file.toml", content);
            let (status, output) = folder.run(&command.replace("balancer check", "balancer check --media"));
            assert!(status == 1 && output.contains(cause) && !output.contains(" > "), "{cause}: {output}");
        }
    }
    let (_, output) = folder.run_with(&[], &["config", "check", "my node.toml"]);
    assert!(output.ends_with("Create one: postroad config example > 'my node.toml'\n"), "{output}");
}

#[test]
fn file_with_many_errors_reports_their_count() {
    let keys: Vec<String> = (0..20_000).map(|number| format!("k{number}=1")).collect();
    for text in [format!("[link]\n{}", keys.join("\n")), format!("link = {{{}}}", keys.join(","))] {
        let (status, output) = Folder::new().check(&text);
        assert!(status == 1 && output.contains("and 19980 more") && output.len() < 10_000, "{output}");
    }
}

#[test]
fn errors_never_leak_secrets() {
    let folder = Folder::new();
    for lines in [
        "mail_server = \"smtp//kim:hush@example.org\"",
        "mail_server = \"smtps://kim:hush#1@example.org\"",
        "mail_sever = \"smtps://kim:hush@example.org\"",
        "mail_server = smtps://kim:hush@example.org",
        "mail_server = \"smtps://kim:hush@example.org",
        "mail_server: \"smtps://kim:hush@example.org?tls=required\"",
        "mail_server = [\"smtps://kim:hush@example.org\"]",
        "mail_server = \"smtps://kim:\nhush@example.org\"",
        "mail_server = 'smtps://a'\nmail_server = 'smtps://kim:hush@example.org'",
        "webhok = \"https://example.org/hush\"",
        "webhook = \"https://example.org/\\hush\"",
        "format = \"https://example.org/hush\"",
        "format = \"smtps://kim:hush@example.org\"",
        "format = \"host=db password=hush\"",
        "format = 3 # hush",
        "format = { password = \"hush\" }",
        "format = \"postroad\" password = \"hush\"",
        "passwort = \"hush\"",
        "hush==",
        "[log]\nwebhook = \"https://example.org/hush\"",
    ] {
        let inline = format!("alert = {{ severity = 3, {} }}", lines.replace('\n', ", "));
        for text in [format!("[alert]\n{lines}\n"), inline] {
            let (status, output) = folder.check(&text);
            assert!(status == 1 && output.contains("node.toml:") && !output.contains("hush"), "{text}\n{output}");
        }
    }
    for variable in ["POSTROAD_ALERT_MAIL_SERVER", "POSTROAD_ALERT_FORMAT", "POSTROAD_LINK_FLOW_WAIT_SECONDS"] {
        let (status, output) = folder.run_with(&[(variable, "imap://kim:hush@example.org")], &["config", "check"]);
        assert!(status == 1 && output.contains(variable) && !output.contains("hush"), "{output}");
    }
}

#[test]
fn expands_tilde_in_paths_and_ignores_empty_variables() {
    let folder = Folder::new();
    folder.write("home/node.toml", "[node]\ndata = \"~/postroad\"\n");
    let data = |variables: &[(&str, &str)], flags: &[&str]| {
        let (status, output) = folder.run_with(variables, &[&["config", "show", "--json"], flags].concat());
        assert_eq!(status, 0, "{output}");
        let shown: serde_json::Value = serde_json::from_str(&output).unwrap();
        (shown["data"]["settings"][0]["value"].as_str().unwrap().to_owned(), shown["warnings"].to_string())
    };
    for (variables, flags) in [
        (&[][..], &["--config=~/node.toml"][..]),
        (&[("POSTROAD_CONFIG", "~/node.toml"), ("POSTROAD_NODE_DATA", "")], &[]),
        (&[("POSTROAD_NODE_DATA", "$HOME/postroad\r")], &[]),
        (&[("XDG_CONFIG_HOME", "/nonexistent"), ("POSTROAD_CONFIG", "")], &["--data=~/postroad"]),
    ] {
        assert_eq!(data(variables, flags).0, folder.filled("DIR/home/postroad"), "{variables:?} {flags:?}");
    }
    let (status, output) = folder.check("[node]\ndata = \"~nobody-of-this-name/postroad\"\n");
    assert!(status == 1 && output.contains("is not a known user"), "{output}");

    // A node that was set up by an earlier release must still find its keys.
    fs::create_dir_all(folder.path("~/postroad")).unwrap();
    let (kept, warnings) = data(&[], &["--config=~/node.toml"]);
    assert!(kept == "~/postroad" && warnings.contains("not in the home directory"), "{kept}: {warnings}");
}
