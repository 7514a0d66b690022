//! Refuses job features that the cluster might not know. Older nodes would ignore their headers and fields.

use std::sync::Arc;

use arqon_proto::{Feature, TopicClass, wire};

use crate::{
    error::{Error, invalid_name},
    transport::router::Router,
};

/// Describes the jobs topic `topic`, if the cluster has `feature`. `subject` names it in the error.
pub(crate) async fn require_feature(
    router: &Router,
    topic: &str,
    feature: Feature,
    subject: &str,
) -> Result<Arc<wire::TopicDescription>, Error> {
    arqon_proto::check_topic(topic).map_err(invalid_name)?;
    let described = router.describe_fresh(topic).await?;
    if described.class != TopicClass::Jobs.name() {
        return Err(Error::invalid("topic", format!("{topic} is not a jobs topic")));
    }
    check_format(&format!("{subject} needs"), feature.format(), described.format)?;
    Ok(described)
}

/// `subject` is the start of the message, up to and including its verb.
pub(crate) fn check_format(subject: &str, needed: u32, format: u32) -> Result<(), Error> {
    if format >= needed {
        return Ok(());
    }
    let reported = if format == 0 { "does not report its format".to_owned() } else { format!("has format {format}") };
    let message = format!(
        "{subject} cluster format {needed}, but this cluster {reported}: \
         upgrade all nodes, then run `arqon cluster finish-upgrade`"
    );
    Err(Error::server(wire::ErrorCode::UpgradeUnfinished, message))
}
