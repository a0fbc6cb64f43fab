//! Handlers for `/api/settings`, which read and change cluster-wide settings.

use postroad_api::endpoint;
use postroad_cluster::{
    command::Action,
    setting::{self, Setting, SettingInfo},
    state::ClusterState,
};
use postroad_host::output::errors::Failure;

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, Route, serve},
    types, unknown,
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::SETTING_LIST.pattern, &ApiState::setting_list),
    serve(endpoint::SETTING_SHOW.pattern, &ApiState::setting_show),
    serve(endpoint::SETTING_SET.pattern, &ApiState::setting_set),
];

fn row(state: &ClusterState, known: &SettingInfo) -> types::Setting {
    types::Setting {
        name: known.name.to_owned(),
        value: setting::value(&state.settings, known),
        default: known.default,
        min: known.min,
        max: known.max,
        description: known.why.to_owned(),
    }
}

fn find(name: &str) -> Result<&'static SettingInfo, Failure> {
    setting::ALL.iter().find(|known| known.name == setting::stored_name(name)).ok_or_else(|| {
        let names = setting::ALL.iter().map(|known| setting::shown_name(known.name));
        unknown("SETTING_UNKNOWN", "setting", name, names, "List the settings: postroad setting list")
    })
}

impl ApiState {
    async fn setting_list(&self, _: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let settings: Vec<types::Setting> = setting::ALL.iter().map(|known| row(&state, known)).collect();
        Ok(endpoint::SETTING_LIST.answer(&types::SettingList { settings }).warn(warnings))
    }

    async fn setting_show(&self, call: &ApiRequest) -> ApiResult {
        let known = find(&call.parameter)?;
        let (state, warnings) = self.state().await?;
        Ok(endpoint::SETTING_SHOW.answer(&row(&state, known)).warn(warnings))
    }

    async fn setting_set(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::SETTING_SET)?;
        let name = call.parameter.as_str();
        let known = find(name)?;
        let (state, _) = self.state().await?;
        let before = setting::value(&state.settings, known);
        let setting = Setting::parse(name, &wanted.value).map_err(|message| {
            Failure::refused("SETTING_OUT_OF_BOUNDS", message).hint(format!("The value is still {before}"))
        })?;
        // A setting has no version, so its value is compared instead.
        let value = |state: &ClusterState| Some(setting::value(&state.settings, known));
        self.propose_if_unchanged(call, Action::SettingSet { setting }, value).await?;
        Ok(endpoint::SETTING_SET.answer(&types::SettingChange {
            name: known.name.to_owned(),
            value: setting.describe().1,
            before,
        }))
    }
}
