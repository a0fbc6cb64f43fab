//! Validates backup locations, and lists the environment variables that restic may receive. Hosts check both again
//! before they run restic.

use crate::{
    id::Name,
    printable::{cleaned, printable},
    refusal::{Refusal, code},
    workload::limits::SETTING_PATH_BYTES_MAX,
};

/// The restic backends that can be configured entirely through environment variables.
///
/// `sftp` and `rclone` are excluded because they start other programs with the node's privileges, and need keys on
/// every host. `rest` is limited to HTTP and HTTPS, because it could otherwise address a Unix socket on the host.
const SCHEMES: [&str; 6] = ["s3:", "b2:", "azure:", "swift:", "rest:http://", "rest:https://"];

/// The allowed variables of those backends, which all hold plain values. Variables that refer to a file or a command
/// are excluded, because they would let the control plane read or run anything on a host that restricts its users.
pub const VARIABLES: &[&str] = &[
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_DEFAULT_REGION",
    "AZURE_ACCOUNT_NAME",
    "AZURE_ACCOUNT_KEY",
    "AZURE_ACCOUNT_SAS",
    "AZURE_ENDPOINT_SUFFIX",
    "B2_ACCOUNT_ID",
    "B2_ACCOUNT_KEY",
    "OS_APPLICATION_CREDENTIAL_ID",
    "OS_APPLICATION_CREDENTIAL_NAME",
    "OS_APPLICATION_CREDENTIAL_SECRET",
    "OS_AUTH_TOKEN",
    "OS_AUTH_URL",
    "OS_PASSWORD",
    "OS_PROJECT_DOMAIN_ID",
    "OS_PROJECT_DOMAIN_NAME",
    "OS_PROJECT_NAME",
    "OS_REGION_NAME",
    "OS_STORAGE_URL",
    "OS_TENANT_ID",
    "OS_TENANT_NAME",
    "OS_USERNAME",
    "OS_USER_DOMAIN_ID",
    "OS_USER_DOMAIN_NAME",
    "OS_USER_ID",
    "RESTIC_REST_USERNAME",
    "RESTIC_REST_PASSWORD",
    "ST_AUTH",
    "ST_KEY",
    "ST_USER",
];

/// Rejects a location that restic could not use on every host, or that contains a password.
///
/// # Errors
/// Returns `BACKUP_LOCATION_INVALID` if the location contains credentials, or is neither a supported remote location
/// nor a valid absolute path.
pub fn check(location: &str) -> Result<(), Refusal> {
    let refuse = |found: String, hint: &str| Err(Refusal::new(code::BACKUP_LOCATION_INVALID, found, hint));
    let address = location.split_once("://").map_or("", |(_, rest)| rest.split('/').next().unwrap_or_default());
    if address.contains('@') {
        // Reject credentials because the location appears in `status` and in the audit log. Do not echo them in the
        // error.
        let hint = "Remove them, and set RESTIC_REST_USERNAME and RESTIC_REST_PASSWORD in the file that you pass to \
                    --env-file";
        return refuse("the backup location must not contain a username or password".to_owned(), hint);
    }
    let is_plain = location.len() <= SETTING_PATH_BYTES_MAX && printable(location) == location;
    let is_directory = location.starts_with('/') && location != "/" && location.split('/').all(|part| part != "..");
    let is_remote = SCHEMES.iter().any(|scheme| location.strip_prefix(scheme).is_some_and(|rest| !rest.is_empty()));
    if is_plain && (is_directory || is_remote) {
        return Ok(());
    }
    refuse(
        format!("{:?} is not a valid backup location", cleaned(location, 100)),
        "Use a bucket, such as s3:https://s3.example.org/bucket, or the absolute path of a directory that is mounted \
         on every host. restic's b2:, azure:, swift: and rest: backends also work",
    )
}

/// The restic repository path for a workload, or for the cluster if `workload` is `None`.
#[must_use]
pub fn repository(location: &str, workload: Option<&Name>) -> String {
    let name = workload.map_or_else(|| "cluster".to_owned(), |workload| format!("workload-{workload}"));
    let location = location.trim_end_matches('/');
    // These backends put a colon between the bucket and the path.
    let bucket = ["b2:", "azure:", "swift:"].iter().find_map(|scheme| location.strip_prefix(scheme));
    if bucket.is_some_and(|bucket| !bucket.contains(':')) {
        return format!("{location}:/{name}");
    }
    format!("{location}/{name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_repository_is_directly_below_the_location() {
        let shop: Name = "shop".parse().unwrap();
        for (location, expected) in [
            ("/mnt/backups/", "/mnt/backups/workload-shop"),
            ("s3:https://s3.example.org/bucket", "s3:https://s3.example.org/bucket/workload-shop"),
            ("b2:bucket", "b2:bucket:/workload-shop"),
            ("b2:bucket:harbour", "b2:bucket:harbour/workload-shop"),
            ("azure:container:/", "azure:container:/workload-shop"),
            ("rest:https://backups.example.org/me/", "rest:https://backups.example.org/me/workload-shop"),
        ] {
            assert_eq!(check(location), Ok(()), "{location}");
            assert_eq!(repository(location, Some(&shop)), expected);
        }
        assert_eq!(repository("/mnt/backups", None), "/mnt/backups/cluster");
    }

    #[test]
    fn rejects_unsafe_locations_without_leaking_the_password() {
        for location in ["", "/", "backups", "/mnt/../etc", "s3:", "sftp:host:/a", "rclone:a:b", "--repo", "/a\nb"] {
            assert!(check(location).is_err(), "{location:?}");
        }
        assert!(check("rest:http+unix:///run/service.sock:/backups").is_err());
        let refusal = check("rest:https://me:hunter2@backups.example.org/").unwrap_err();
        assert!(!refusal.to_string().contains("hunter2"));
    }
}
