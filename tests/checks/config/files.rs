//! Tests the files that a configuration or a command refers to: certificates, keys, secrets, tokens and directories.

use std::{fs, process::Command};

use postroad::system::entropy::SystemEntropy;
use postroad_test_support::programs;
use postroad_trust::JoinSecret;

use super::folder::Folder;

const INIT: &str = "init harbour --name a --advertise 127.0.0.1:9443 --authority authority --passphrase-file";

/// Runs a shell script in the folder, and returns its output.
fn shell(folder: &Folder, script: &str) -> Vec<u8> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(folder.path("")).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

#[test]
fn loads_certificates_and_keys_or_explains_what_is_wrong() {
    let Some(_) = programs::find(&["openssl"]) else { return };
    let folder = Folder::new();
    shell(
        &folder,
        "umask 077
         for name in own other; do
             openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -keyout $name.key -out $name.pem
         done
         chmod 644 own.pem
         openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-521 -out p521.key
         openssl x509 -in own.pem -outform DER -out own.der
         openssl pkey -in own.key -outform DER -out key.der
         openssl pkey -in own.key -aes256 -passout pass:words -out encrypted.key
         openssl ec -in own.key -aes256 -passout pass:words -out legacy.key
         openssl pkcs12 -export -in own.pem -inkey own.key -passout pass: -out own.p12
         openssl crl2pkcs7 -nocrl -certfile own.pem -out own.p7b
         openssl req -new -key own.key -subj /CN=a -out own.csr
         cat other.pem own.pem > reversed.pem; cat own.key own.pem > both.pem; head -n 3 own.pem > cut.pem
         sed 's/^/  /' own.pem > indented.pem; cp own.key 'open $(key)'; chmod 644 'open $(key)'; mkfifo pipe",
    );
    let marked =
        |name: &str| format!("\u{feff}{}", fs::read_to_string(folder.path(name)).unwrap().replace('\n', "\r\n"));
    folder.write("marked.pem", marked("own.pem"));
    folder.write("joined.pem", marked("other.pem").trim_end().to_owned() + &marked("own.pem"));
    folder.write("wide.key", marked("own.key").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    let check = |section: &str, certificate: &str, key: &str| {
        folder.check(&format!("{section}\ncertificate = \"DIR/{certificate}\"\nkey = \"DIR/{key}\"\n"))
    };
    for (certificate, key, status, expected) in [
        ("marked.pem", "wide.key", 0, "no problems found"),
        ("indented.pem", "own.key", 0, "no problems found"),
        ("both.pem", "both.pem", 0, "no problems found"),
        ("missing.pem", "own.key", 1, "No such file"),
        ("own.key", "own.pem", 1, "the files are swapped"),
        ("own.pem", "own.pem", 1, "it contains a certificate, not a private key"),
        ("own.pem", "other.key", 1, "does not match the certificate"),
        ("reversed.pem", "own.key", 1, "in the wrong order"),
        ("joined.pem", "own.key", 1, "in the wrong order"),
        ("own.der", "own.key", 1, "a DER-encoded certificate"),
        ("own.pem", "key.der", 1, "a DER-encoded private key"),
        ("own.p12", "own.p12", 1, "a PKCS#12 archive"),
        ("own.p7b", "own.key", 1, "a PKCS#7 bundle"),
        ("own.csr", "own.key", 1, "a certificate request"),
        ("own.pem", "encrypted.key", 1, "private key is encrypted"),
        ("own.pem", "legacy.key", 1, "private key is encrypted"),
        ("own.pem", "p521.key", 1, "P-256 or P-384"),
        ("cut.pem", "own.key", 1, "corrupt or truncated"),
        ("home", "own.key", 1, "it is a directory"),
        ("own.pem", "pipe", 1, "not a pipe"),
        ("own.pem", "open $(key)", 3, "chmod 600 'DIR/open $(key)'"),
    ] {
        for section in ["[console]", "[http]\nlisten_tls = \"127.0.0.1:443\"", "[media]\nlisten = \"127.0.0.1:443\""] {
            let (found, output) = check(section, certificate, key);
            assert!(found == status && output.contains(&folder.filled(expected)), "{certificate}, {key}: {output}");
        }
    }

    // Check that the recommended conversion commands work.
    for (certificate, key) in [("own.der", "own.key"), ("own.p7b", "own.key"), ("own.p12", "own.key")] {
        let (_, output) = check("[console]", certificate, key);
        let advised = output.split_once("to convert it, run: ").unwrap().1.split_once(". ").unwrap().0;
        let password = if advised.contains("pkcs12") { " -passin pass:" } else { "" };
        folder.write("converted.pem", shell(&folder, &format!("{advised}{password}")));
        assert_eq!(check("[console]", "converted.pem", key).0, 0, "{advised}");
    }

    let mut old = rcgen::CertificateParams::new(["example.org".to_owned()]).unwrap();
    old.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let key = rcgen::KeyPair::generate().unwrap();
    folder.write("old.der", old.self_signed(&key).unwrap().der());
    folder.write("key.der", key.serialize_der());
    shell(&folder, "openssl x509 -inform DER -in old.der > old.pem; openssl pkey -inform DER -in key.der > own.key");
    let (status, output) = check("[console]", "old.pem", "own.key");
    assert!(status == 0 && output.contains("warning: console.certificate expired"), "{output}");
}

#[test]
fn check_finds_startup_and_port_problems_without_side_effects() {
    let folder = Folder::new();
    shell(&folder, "mkdir -m 755 open; touch open/node.redb; echo words > open.secret; chmod 644 open.secret");
    folder.write("orders.toml", "[proxy]\nrw = \"127.0.0.1:5000\"\n[monitor]\nuser = \"monitor\"\n");
    let signed = |file: &str| format!("[alert]\nwebhook = \"https://example.org\"\nsecret_file = \"{file}\"");
    for (text, status, expected) in [
        ("[console]\nlisten = \"0.0.0.0:9440\"", 3, "CONSOLE_NO_TLS"),
        ("[console]\nlisten = \"0.0.0.0:9440\"\nserve = false", 0, "no problems found"),
        ("[console]\nkey = \"/a\"", 3, "CONSOLE_CERTIFICATE"),
        ("[console]\ncertificate = \"/dev/zero\"\nkey = \"/dev/zero\"", 1, "size limit of 4 MiB"),
        ("[health]\ndns_zone = \"example.org\"", 3, "HEALTH_DNS_INCOMPLETE"),
        ("[health]\ndns_zone = \"example.org\"\n[console]\nkey = \"/a\"", 3, "these 2 errors"),
        ("[node]\ndata = \"DIR/empty.toml/data\"", 3, "DATA_NO_DIRECTORY"),
        ("[node]\ndata = \"DIR/open\"", 3, "DATA_EXPOSED"),
        ("[node]\ndata = \"DIR/new/data\"", 0, "no problems found"),
        ("[link]\nflow_wait_seconds = 90", 0, "warning: link.flow_wait_seconds has no effect"),
        ("[node]\ndata = \"new\"", 0, "warning: node.data is a relative path"),
        ("[api]\nsocket = \"DIR/empty.toml\"", 3, "SOCKET_FOREIGN"),
        ("[api]\nsocket = \"DIR/new/api.sock\"", 1, "its directory does not exist"),
        ("[listen]\nrelay = \"0.0.0.0:80\"\n[http]\nlisten = \"127.0.0.1:80\"", 1, "conflicts with"),
        ("[balancers]\norders = \"DIR/orders.toml\"\n[http]\nlisten = \"0.0.0.0:5000\"", 1, "proxy.rw of orders ("),
        ("[listen]\noutbound = \"0.0.0.0:80\"\n[http]\nlisten = \"127.0.0.1:80\"", 0, "no problems found"),
        (
            "[http]\nlisten = \"127.0.0.1:9440\"",
            0,
            "warning: http.listen (127.0.0.1:9440) conflicts with console.listen",
        ),
        ("[listen]\nrelay = \"192.0.2.77:9443\"", 0, "not currently an address of this host"),
        (&signed("DIR/missing"), 1, "could not use alert.secret_file"),
        (&signed("DIR/empty.toml"), 1, "it is empty"),
        (&signed("DIR/open.secret"), 1, "other users can read it"),
        (&signed("/dev/zero"), 1, "size limit of 64 KiB"),
        ("[alert]\ncommand = \"/bin/sh -c true\"", 1, "program not found"),
        ("[alert]\ncommand = \"DIR/empty.toml\"", 1, "chmod +x"),
        ("[alert]\ncommand = \"/bin/sh\"", 0, "no problems found"),
    ] {
        let (found, output) = folder.check(text);
        assert!(found == status && output.contains(expected), "{text}\n{found}: {output}");
    }
    assert!(!folder.path("new").exists() && !folder.path("state").exists());
}

#[test]
fn token_and_passphrase_files_are_size_limited_and_accept_common_encodings() {
    let folder = Folder::new();
    let fingerprint = ["AB"; 32].join(":");
    // The directory is rejected after the token and the fingerprint are read, and before any connection is made.
    let join = format!("--data empty.toml join --name a --seed 127.0.0.1:9443 --fingerprint {fingerprint}");
    let token = format!("\u{feff}{}\r\n", JoinSecret::generate(&SystemEntropy).to_text());
    folder.write("home/token", token.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    for (variable, flags) in [("", " --token-file=~/token"), (token.as_str(), "")] {
        let line = format!("{join}{flags}");
        let (_, output) = folder.run_with(&[("POSTROAD_JOIN_TOKEN", variable)], &line.split(' ').collect::<Vec<_>>());
        assert!(output.contains("DATA_NO_DIRECTORY"), "{output}");
    }
    for (file, expected) in [("/dev/zero", "size limit of 64 KiB"), ("home", "it is a directory")] {
        for line in [format!("{join} --token-file {file}"), format!("{INIT} {file}")] {
            let (status, output) = folder.run(&line);
            assert!(status == 1 && output.contains(expected), "{line}: {output}");
        }
    }
    let (status, output) = folder.run(&format!("{} empty.toml", INIT.replace("127.0.0.1", "127.0.0.256")));
    assert!(status == 3 && output.contains("four numbers") && output.contains("ADDRESS_INVALID"), "{output}");
}

#[test]
fn paths_are_quoted_in_printed_commands() {
    let folder = Folder::new();
    folder.write("passphrase", "four random words\n");
    let data = "it's $(touch ran)\nhere";
    let init: Vec<&str> = INIT.split(' ').chain(["passphrase"]).collect();
    for (arguments, before) in [(&init[..], "Next:\n"), (&["status"], "Start it: ")] {
        let (_, output) =
            folder.run_with(&[("POSTROAD_LISTEN_RELAY", "127.0.0.1:0")], &[&["--data", data], arguments].concat());
        let (_, advised) = output.split_once(before).unwrap_or_else(|| panic!("{output}"));
        if before == "Next:\n" {
            for explanation in ["runs this node", "invites a second", "shows whether"] {
                assert!(advised.contains(&format!("\n      {explanation}")), "{advised}");
            }
        }
        let advised = advised.split_inclusive(" node\n").next().unwrap();
        let words = shell(&folder, &format!("postroad() {{ printf '<%s>' \"$@\"; }}\n{advised}"));
        assert_eq!(String::from_utf8(words).unwrap(), format!("<--config><empty.toml><--data><{data}><node>"));
    }
    assert!(folder.path(data).is_dir() && !folder.path("ran").exists());
}
