//! Names and records of operator versions.

use std::{fmt, str::FromStr};

use arqon_admin::{Control, Error, warning_of};
use arqon_proto::{check_tenant, lifecycle::check_version, wire};

/// `TYPE@VERSION`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VersionName {
    /// The operator type.
    pub operator_type: String,
    /// The version.
    pub version: String,
}

impl FromStr for VersionName {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let malformed = || Error::invalid_argument("expected TYPE@VERSION, such as genesis@2");
        let (operator_type, version) = text.split_once('@').ok_or_else(malformed)?;
        check_tenant("type", operator_type).and_then(|()| check_version(version)).map_err(Error::invalid_argument)?;
        Ok(Self { operator_type: operator_type.to_owned(), version: version.to_owned() })
    }
}

impl fmt::Display for VersionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.operator_type, self.version)
    }
}

impl VersionName {
    /// A request that changes nothing yet.
    #[must_use]
    pub fn change(&self) -> wire::ChangeOperatorVersionRequest {
        let Self { operator_type, version } = self.clone();
        wire::ChangeOperatorVersionRequest { operator_type, version, ..Default::default() }
    }
}

/// Changes the record of a version. Returns it, and the cluster's warning if there is one.
///
/// # Errors
/// The control plane is unreachable or rejects the change.
pub async fn change_version(
    control: &mut Control,
    change: wire::ChangeOperatorVersionRequest,
) -> Result<(wire::OperatorVersion, Option<String>), Error> {
    let request = control.request(change);
    let response = control.client().change_operator_version(request).await?;
    let warning = warning_of(&response);
    Ok((response.into_inner(), warning))
}

/// The records of an operator type, or of all types if it is empty.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn list_versions(
    control: &mut Control,
    operator_type: &str,
) -> Result<wire::ListOperatorVersionsResponse, Error> {
    let operator_type = operator_type.to_owned();
    let request = control.request(wire::ListOperatorVersionsRequest { operator_type, ..Default::default() });
    Ok(control.client().list_operator_versions(request).await?.into_inner())
}
