//! Tests a deploy key for CI in the `authorized_keys` of a real sshd.

use postroad_test_support::datacenter::{
    Datacenter, LAPTOP,
    shop::{ADD, UNATTENDED, until_served},
};

/// Makes SSH offer only the key `~/ci`, on a separate connection.
const AS_CI: &str = "export PATH=~/ci-bin:$PATH POSTROAD_CONTEXT=admin@ams-1 XDG_RUNTIME_DIR=~/ci-run; cd shop";

#[test]
fn a_deploy_key_deploys_images_and_changes_nothing_else() {
    let Some(datacenter) = Datacenter::start(1) else { return };
    datacenter.control(&["dns", "shop.example.org", "ams-1"]);
    datacenter.run(
        LAPTOP,
        &format!("postroad setup harbour root@ams-1 {UNATTENDED}\n{ADD} --on ams-1 --prove-after 1 --yes"),
    );
    datacenter.run(
        LAPTOP,
        r#"echo hush | postroad secret set token
        mkdir open; cd open
        printf 'services:\n  web:\n    image: shop/web\n    cap_add: [SYS_ADMIN]\n' >able.yaml
        printf 'services:\n  web:\n    image: shop/web\n    volumes: [/var/run/docker.sock:/docker.sock]\n' >socket.yaml
        for name in able socket; do postroad workload add $name --compose $name.yaml --push --yes; done
        cd; ssh-keygen -q -t ed25519 -N '' -f ci; mkdir -m 700 ci-bin ci-run
        printf '#!/bin/sh\nexec /usr/bin/ssh -F none -i ~/ci -o IdentitiesOnly=yes "$@"\n' >ci-bin/ssh; chmod +x ci-bin/ssh
        ssh admin@ams-1 'truncate -s -1 .ssh/authorized_keys'
        export POSTROAD_CONTEXT=admin@ams-1
        postroad deploy-key ci.pub --workload able --install
        postroad deploy-key ci.pub --workload shop --workload able --workload socket --name pipeline --install"#,
    );
    let ci = |script: &str| datacenter.attempt(LAPTOP, &format!("{AS_CI}\n{script}"));
    let done = |script: &str| datacenter.run(LAPTOP, &format!("{AS_CI}\n{script}"));

    done(r#"sed -i 's/"-f"/"-vvf"/' Dockerfile"#);
    done("echo 'version 2' >index.html; postroad workload set shop --compose compose.yaml --build");
    until_served(&datacenter, None, "version 2");
    done("echo 'version 3' >index.html; postroad workload set shop --image shop/web:3 --build --detach");
    done("postroad workload wait shop; postroad workload history shop");
    until_served(&datacenter, None, "version 3");
    datacenter.until(LAPTOP, &format!("{AS_CI}; postroad workload logs shop"), |lines| lines.contains("response:200"));
    // The fleet's files do not specify the tag, which the pipeline supplies.
    datacenter.run(LAPTOP, "cd shop; postroad export ~/fleet; cp -r . ~/fleet/workloads/shop");
    datacenter.run(LAPTOP, "rm fleet/workloads/{able,socket}.toml; postroad plan fleet");
    done("postroad workload rollback shop");
    until_served(&datacenter, None, "version 2");
    let audit = datacenter.run(LAPTOP, "postroad audit --json");
    for what in ["push shop/web:3 for shop", "deploy to shop: shop/web:3", "roll shop back to revision 2"] {
        assert!(audit.contains(&format!("the deploy key pipeline asks ams-1 to {what}")), "{what}: {audit}");
    }

    let state = || datacenter.run(LAPTOP, "postroad audit --json | grep -o 'workload [a-z]* [a-z]*'");
    let before = state();
    let with = |line: &str| {
        format!(
            "{{ cat compose.yaml; echo '    {line}'; }} >more.yaml; postroad workload set shop --compose more.yaml --yes"
        )
    };
    for script in [
        &with("volumes: [/:/host]"),
        &with("volumes: [./new:/new]"),
        &with("privileged: true"),
        &with("environment: [A=b]"),
        "postroad workload set shop --secret-env TOKEN=token",
        "postroad workload set shop --on any",
        "postroad workload set shop --url https://bank.example.org",
        "postroad workload set shop --before-rollout sh",
        "postroad workload set able --image shop/web:3 --push",
        "postroad workload set socket --image shop/web:3 --push",
        "postroad workload add other --run /bin/sh --on ams-1",
        "postroad workload exec shop -- id",
        "postroad workload stop shop",
        "postroad secret list",
        "postroad token create --role control",
    ] {
        let ended = ci(script);
        assert!(ended.exit == Some(3) && ended.errors.contains("the deploy key pipeline"), "{script}: {ended:?}");
    }
    assert_eq!(state(), before);
    assert!(!ci("ssh admin@ams-1 id </dev/null").output.contains("uid="));

    let ended = ci("postroad deploy-key ~/ci.pub --revoke");
    assert!(ended.exit == Some(3) && ended.output.contains("HOST_FORCES_COMMAND"), "{ended:?}");
    // A colleague has installed the key with other logins.
    datacenter.run(LAPTOP, "postroad --context root@ams-1,guest@ams-1 deploy-key ci.pub --workload shop --install");
    datacenter.run(LAPTOP, "postroad --context admin@ams-1 deploy-key ci.pub --revoke");
    for user in ["admin", "root", "guest"] {
        datacenter.run(LAPTOP, &format!("ssh -o ControlPath=none {user}@ams-1 true"));
        let ended = ci(&format!("ssh -o BatchMode=yes {user}@ams-1 true </dev/null"));
        assert!(ended.errors.contains("Permission denied"), "{user}: {ended:?}");
    }
}

#[test]
fn revocation_applies_to_open_connections() {
    let Some(datacenter) = Datacenter::start(1) else { return };
    datacenter.run(
        LAPTOP,
        &format!(
            r#"postroad setup harbour root@ams-1 {UNATTENDED}
            postroad workload add shop --run '/bin/sleep 9999' --user root --on ams-1 --prove-after 0 --yes
            mkdir -p shop; mkdir -m 700 ci-bin ci-run
            printf '#!/bin/sh\nexec /usr/bin/ssh -F none -i ~/ci -o IdentitiesOnly=yes "$@"\n' >ci-bin/ssh; chmod +x ci-bin/ssh
            for key in ci next; do ssh-keygen -q -t ed25519 -N '' -f $key; done
            postroad --context admin@ams-1 deploy-key ci.pub --workload shop --install"#
        ),
    );
    let show = format!("{AS_CI}; postroad workload show shop");
    datacenter.run(LAPTOP, &show);
    // The next key has the same name and workloads. Installing it does not disturb the first key.
    datacenter.run(LAPTOP, "postroad --context admin@ams-1 deploy-key next.pub --workload shop --install");
    datacenter.run(LAPTOP, &show);
    let idle = "sleep 1000 | ssh admin@ams-1 postroad connect | { cat >~/greeting; touch ~/closed; }";
    datacenter.run(LAPTOP, &format!("{AS_CI}; ({idle}) </dev/null >/dev/null 2>&1 &"));
    datacenter.until(LAPTOP, "cat greeting || true", |text| text.contains("contact"));

    datacenter.run(LAPTOP, "postroad --context admin@ams-1 deploy-key ci.pub --revoke");
    let ended = datacenter.attempt(LAPTOP, &show);
    assert!(ended.errors.contains("Permission denied"), "{ended:?}");
    datacenter.until(LAPTOP, "ls", |names| names.contains("closed"));
}
