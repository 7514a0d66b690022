//! The pauses of a queue, as a set of groups in which the empty name means all.

use std::collections::BTreeSet;

use arqon_proto::check_tenant;

use super::document::Document;
use super::read::boolean;
use super::tenant::leaders;
use super::write::{Fields, non_empty, present};
use crate::circuit::manifest::START_PAUSED_KEY;
use crate::{Control, Error};

const GROUPS_KEY: &str = "start_paused_groups";
/// The keys in the document of a topic.
pub const KEYS: [&str; 2] = [START_PAUSED_KEY, GROUPS_KEY];

/// The groups that a topic's document pauses.
pub fn read(document: &Document) -> Result<BTreeSet<String>, Error> {
    let group = |name: &str| check_tenant("group", name).map(|()| name.to_owned()).map_err(|error| error.to_string());
    let list = |text: &str| text.split(',').map(str::trim).map(group).collect::<Result<BTreeSet<_>, String>>();
    let mut groups = document.optional(GROUPS_KEY, list)?.unwrap_or_default();
    if document.optional(START_PAUSED_KEY, boolean)? == Some(true) {
        groups.insert(String::new());
    }
    Ok(groups)
}

pub fn fields(groups: &BTreeSet<String>) -> Fields {
    let named: Vec<_> = groups.iter().map(String::as_str).filter(|group| !group.is_empty()).collect();
    present([
        (START_PAUSED_KEY, groups.contains("").then(|| true.to_string())),
        (GROUPS_KEY, non_empty(&named.join(", "))),
    ])
}

/// The groups that are paused in any partition of a queue.
///
/// # Errors
/// As [`leaders`].
pub async fn current(control: &mut Control, queue: &str) -> Result<BTreeSet<String>, Error> {
    Ok(leaders(control, queue).await?.into_iter().flat_map(|leader| leader.paused).collect())
}
