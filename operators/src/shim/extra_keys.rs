//! The keys of a shim's file that [`crate::ShimConfig`] lacks, because new fields would break its struct literals.

use serde::Deserialize;

use crate::{ConfigError, RigKeys, config::Keys};

/// Further keys of a shim. Start from the default.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct ExtraKeys {
    /// The app that this shim is released with. `version` is then the app's version.
    pub app: Option<String>,
    /// The keys for an exclusive queue.
    #[serde(skip)]
    pub rig: RigKeys,
}

impl ExtraKeys {
    pub(crate) fn take(keys: &mut Keys<'_>) -> Result<Self, ConfigError> {
        let mut extra: Self = keys.take(&["app"])?;
        if extra.app.as_deref() == Some("") {
            return Err(ConfigError::new("app", "is empty; name the app, or remove the key"));
        }
        extra.rig = keys.take(&RigKeys::NAMES)?;
        Ok(extra)
    }
}
