//! Looks up the queue that a job operation names.

use std::sync::Arc;

use arqon_proto::{TopicClass, wire};

use crate::{
    error::{Error, invalid_name},
    transport::router::Router,
};

/// Fetches the current description of `topic`.
///
/// # Errors
/// [`Error::Invalid`] if it is not a jobs topic, or the lookup fails.
pub(crate) async fn describe_queue(router: &Router, topic: &str) -> Result<Arc<wire::TopicDescription>, Error> {
    arqon_proto::check_topic(topic).map_err(invalid_name)?;
    let described = router.describe_fresh(topic).await?;
    if described.class != TopicClass::Jobs.name() {
        return Err(Error::invalid("topic", format!("{topic} is not a jobs topic")));
    }
    Ok(described)
}
