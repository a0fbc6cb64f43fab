//! Tests that the contexts that earlier releases saved on an operator's machine are still readable.

use std::{fs, path::Path, process::Command};

use postroad_test_support::paths;
use serde_json::{Value, json};

use super::{files_named, unpack};

fn list_contexts(home: &Path) -> Value {
    let mut command = Command::new(paths::program());
    // For root, the default would be the machine's real data directory.
    command.env_clear().env("HOME", home).env("STATE_DIRECTORY", home.join("data"));
    let output = command.args(["--json", "context", "list"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn hosts(context: &Value) -> Value {
    context["hosts"].as_array().unwrap().iter().map(|host| json!([host["node"], host["target"]])).collect()
}

#[test]
fn contexts_of_earlier_releases_keep_their_hosts_and_authority() {
    for archive in files_named("contexts.tar.gz") {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join(".config/postroad/contexts");
        fs::create_dir_all(&directory).unwrap();
        unpack(&archive, &directory);

        let listed = list_contexts(home.path());
        let [branch, harbour] = &listed["data"]["contexts"].as_array().unwrap()[..] else { panic!("{listed}") };
        assert_eq!((&branch["name"], &branch["current"]), (&json!("branch"), &json!(false)));
        assert_eq!((hosts(branch), &branch["authority"]), (json!([["ams-1", "root@ams-1"]]), &Value::Null));
        assert_eq!((&harbour["name"], &harbour["current"]), (&json!("harbour"), &json!(true)));
        let expected = json!([["fra-1", "ssh://deploy@fra-1:2222"], ["ams-1", "root@ams-1"], ["ams-2", "ams-2"]]);
        assert_eq!(hosts(harbour), expected);
        assert!(harbour["authority"].as_str().unwrap().ends_with("/authority"), "{harbour}");
    }
}
