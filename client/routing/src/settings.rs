//! Reads and patches settings, on nodes of every release.

use duet_proto::{
    Admin, DefaultQuota, NamespaceName, NamespaceSettings, Pattern, Response, SettingsPatch, WayInBug, content,
};

use crate::{AdminHandle, ClientError, NodeAnswer, released};

/// Returns the settings of a namespace.
///
/// # Errors
/// [`ClientError`].
pub async fn read(admin: &AdminHandle, name: &NamespaceName) -> Result<NamespaceSettings, ClientError> {
    match admin.run(Admin::ShowSettings { name: name.clone() }).await {
        Ok(NodeAnswer { response: Response::Settings(settings, _), .. }) => Ok(*settings),
        Ok(other) => Err(other.unexpected()),
        Err(error) if released::is_cause_of(&error) => Box::pin(released::read_settings(admin, name)).await,
        Err(error) => Err(error),
    }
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
    if WayInBug::PatchesInTheClient.is_planted() {
        return Box::pin(released::change_settings(admin, name, patch)).await;
    }
    match admin.run(Admin::ChangeSettings { name: name.clone(), patch: patch.clone().into() }).await {
        Ok(NodeAnswer { response: Response::Settings(settings, _), .. }) => Ok(*settings),
        // A released node has run one of its setters.
        Ok(_) => read(admin, name).await.map(|settings| settings.patched(patch)).map_err(released::after_a_change),
        Err(error) if released::is_cause_of(&error) => Box::pin(released::change_settings(admin, name, patch)).await,
        Err(error) => Err(error),
    }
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
    let change = |patch| admin.run(Admin::ChangeDefaultQuota { pattern: pattern.clone(), patch: Box::new(patch) });
    let answer = match change(patch.clone()).await {
        Err(error) if released::is_cause_of(&error) => {
            let all = admin.run(Admin::ShowDefaultQuotas).await?.content(content!(DefaultQuotas))?;
            let new = patch.default_quota(pattern, &all);
            change(SettingsPatch::all_quotas(new.quota, new.disk)).await?
        }
        answer => answer?,
    };
    answer.content(content!(DefaultQuotas))
}
