//! Reads and patches settings.

use duet_proto::{
    Admin, DefaultQuota, NamespaceName, NamespaceSettings, Pattern, Response, SettingGroup, SettingsPatch, WayInBug,
    content,
};

use crate::{AdminHandle, ClientError, NodeAnswer};

/// Returns the settings of a namespace.
///
/// # Errors
/// [`ClientError`].
pub async fn read(admin: &AdminHandle, name: &NamespaceName) -> Result<NamespaceSettings, ClientError> {
    settings_in(admin.run(Admin::ShowSettings { name: name.clone() }).await?)
}

/// Patches the settings of a namespace, and returns them. An empty patch only reads.
///
/// # Errors
/// [`ClientError`].
pub async fn change(
    admin: &AdminHandle,
    name: &NamespaceName,
    patch: &SettingsPatch,
) -> Result<NamespaceSettings, ClientError> {
    if *patch == SettingsPatch::default() {
        return read(admin, name).await;
    }
    let mut patch = patch.clone();
    if WayInBug::PatchesInTheClient.is_planted() && patch.groups() == [SettingGroup::Quota].into() {
        patch = read(admin, name).await?.patched(&patch).patch_for(SettingGroup::Quota);
    }
    settings_in(admin.run(Admin::ChangeSettings { name: name.clone(), patch: patch.into() }).await?)
}

/// Patches the default quotas of a pattern. Returns those of all patterns.
///
/// # Errors
/// [`ClientError`].
pub async fn change_default_quota(
    admin: &AdminHandle,
    pattern: &Pattern,
    patch: &SettingsPatch,
) -> Result<Vec<DefaultQuota>, ClientError> {
    let change = Admin::ChangeDefaultQuota { pattern: pattern.clone(), patch: Box::new(patch.clone()) };
    admin.run(change).await?.content(content!(DefaultQuotas))
}

fn settings_in(answer: NodeAnswer) -> Result<NamespaceSettings, ClientError> {
    match answer.response {
        Response::Settings(settings, _) => Ok(*settings),
        _ => Err(answer.unexpected()),
    }
}
