//! The consumer protocol. In all its versions, a subscription and an assignment start with the version and a list.

use bytes::Bytes;

use crate::{
    Encode,
    decode::{Decode, Decoder},
    encode::Encoder,
    messages::ByName,
};

/// The protocol type of groups that consume topics.
pub const PROTOCOL_TYPE: &str = "consumer";

fn read_list<T: Decode>(bytes: &Bytes) -> Option<Vec<T>> {
    let mut input = Decoder::new(bytes);
    input.read::<i16>().and_then(|_version| input.read()).ok()
}

/// The topics of a subscription; `None` if it is malformed.
#[must_use]
pub fn subscribed_topics(metadata: &Bytes) -> Option<Vec<String>> {
    read_list(metadata)
}

/// The partitions of an assignment; none if it is malformed.
#[must_use]
pub fn assigned_partitions(assignment: &Bytes) -> Vec<ByName<u32>> {
    read_list(assignment).unwrap_or_default()
}

/// A subscription or an assignment with this list, in version 0 and without user data.
#[must_use]
pub fn encode<T: Encode>(list: Vec<T>) -> Bytes {
    let mut out = Encoder::default();
    0_i16.encode(&mut out);
    list.encode(&mut out);
    Bytes::new().encode(&mut out);
    out.finish().concat().into()
}
