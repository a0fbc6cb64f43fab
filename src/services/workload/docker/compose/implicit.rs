//! Asks the Compose tool about the defaults that a model leaves out, because they depend on the tool's version and
//! settings.

use std::ffi::OsString;

use postroad_actors::ports::original::Description;
use serde_json::{Value, json};

use super::{files::Source, tool::ToolError};
use crate::workload::docker::{definition::contents::members, inspect::text};

const CREATES_PATH: &str = "create_host_path";

impl Source<'_> {
    /// Sets `create_host_path` on each bind mount that has options. Compose 2 omits the key if it is false, and
    /// Compose 5 omits it if it is true.
    pub(super) async fn add_create_host_path(&self, model: &mut Value) -> Result<(), ToolError> {
        if !bind_options(model).any(|options| options[CREATES_PATH].is_null()) {
            return Ok(());
        }
        // Every version creates the path of a mount in the short syntax.
        let query = json!({ "name": "a", "services": { "a": { "image": "a", "volumes": ["/a:/b"] } } });
        let (response, _) = self.canonical(self.query_arguments(), &query.to_string()).await?;
        let omits_true = response["services"]["a"]["volumes"][0]["bind"][CREATES_PATH].is_null();
        for options in bind_options(model).filter(|options| options[CREATES_PATH].is_null()) {
            options[CREATES_PATH] = json!(omits_true);
        }
        Ok(())
    }

    /// Corrects the image names of the services that have no `image` key. With `COMPOSE_COMPATIBILITY`, the tool builds
    /// `shop_web` instead of `shop-web`, and an image with the usual name would be from an older build.
    pub(super) async fn name_built_images(&self, found: &mut Description, model: &Value) -> Result<(), ToolError> {
        let unnamed = || members(&model["services"]).filter(|(_, service)| service["image"].is_null());
        if unnamed().next().is_none() {
            return Ok(());
        }
        let query = json!({ "name": "a", "services": { "a": { "build": "." } } });
        let mut arguments = self.query_arguments();
        arguments.extend(["config", "--images"].map(OsString::from));
        let response = self.tool.read(&arguments, &query.to_string(), self.running.is_none()).await?;
        if !response.output.trim_ascii().ends_with(b"_a") {
            return Ok(());
        }
        for (name, _) in unnamed() {
            if let Some(image) = found.images.get_mut(name) {
                image.reference = format!("{}_{name}", text(&model["name"]));
            }
        }
        Ok(())
    }
}

/// Returns the `bind` object of each mount that has one.
fn bind_options(model: &mut Value) -> impl Iterator<Item = &mut Value> {
    let services = model.get_mut("services").and_then(Value::as_object_mut).into_iter().flatten();
    let volumes = services.filter_map(|(_, service)| service.get_mut("volumes")?.as_array_mut()).flatten();
    volumes.filter_map(|volume| volume.get_mut("bind")).filter(|options| options.is_object())
}

#[cfg(test)]
mod tests {
    use postroad_actors::ports::original::Origin;
    use tempfile::TempDir;

    use super::{super::Tool, *};

    /// Reads a project with one service. The fake tool prints `short_bind` as the options of a mount in the short
    /// syntax, and `built_name` as the name of a built image.
    async fn read(service: Value, short_bind: &Value, built_name: &str) -> Description {
        let directory = TempDir::new().unwrap();
        let model = json!({ "name": "shop", "services": { "web": service } });
        let response = json!({ "services": { "a": { "volumes": [{ "bind": short_bind }] } } });
        let script = format!(
            "case \"$*\" in *--images) echo {built_name} ;; *--file=-*) echo '{response}' ;; *) echo '{model}' ;; esac"
        );
        let tool = Tool::scripted(directory.path(), &script);
        let (found, _) = tool.read_project(&[directory.path().join("compose.yaml")], &Origin::default()).await;
        assert!(found.obstacles.is_empty(), "{:?}", found.obstacles);
        found
    }

    #[tokio::test]
    async fn missing_path_is_created_only_if_that_compose_version_would_create_it() {
        let version_2 = json!({ "create_host_path": true });
        let version_5 = json!({});
        for (short_bind, options, is_created) in [
            (&version_2, json!({}), false),
            (&version_2, json!({ "propagation": "rslave" }), false),
            (&version_2, json!({ "create_host_path": true }), true),
            (&version_2, Value::Null, false),
            (&version_5, json!({}), true),
            (&version_5, json!({ "create_host_path": false }), false),
            (&version_5, Value::Null, false),
        ] {
            let volume = json!({ "type": "bind", "source": "/mnt/disk/db", "target": "/data", "bind": options });
            let found = read(json!({ "image": "db", "volumes": [volume] }), short_bind, "a-a").await;
            assert_eq!(found.mounted.mounts[0].creation.is_some(), is_created, "{short_bind} {options}");
        }
    }

    #[tokio::test]
    async fn built_image_has_the_name_that_the_tool_gives_it() {
        for (service, built_name, expected) in [
            (json!({ "build": {} }), "a-a", "shop-web"),
            (json!({ "build": {} }), "my_a-a", "shop-web"),
            (json!({ "build": {} }), "a_a", "shop_web"),
            (json!({ "build": {}, "image": "shop-web:1" }), "a_a", "shop-web:1"),
        ] {
            let found = read(service, &Value::Null, built_name).await;
            assert_eq!(found.images["web"].reference, expected, "{built_name}");
        }
    }
}
