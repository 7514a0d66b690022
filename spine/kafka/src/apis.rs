//! The supported requests, and the headers of requests and responses.

use bytes::Bytes;

use crate::{
    Code, ProduceRequest,
    decode::{Decoder, Malformed},
    encode::{Encode, Encoder},
    messages::*,
};

const PRODUCE: i16 = 0;
const API_VERSIONS: i16 = 18;
/// The first flexible version of an API that has none.
const NEVER: i16 = i16::MAX;

macro_rules! apis {
    ($($key:literal $name:ident($message:ty), $min:literal..=$max:literal, flexible $flexible:expr;)*) => {
        /// The body of a request.
        pub enum Request {
            $($name($message),)*
        }

        /// Key, lowest version, highest version and first flexible version.
        pub(crate) const APIS: &[(i16, i16, i16, i16)] = &[$(($key, $min, $max, $flexible)),*];

        fn decode_body(key: i16, input: &mut Decoder<'_>) -> Result<Request, Malformed> {
            match key {
                $($key => input.read().map(Request::$name),)*
                _ => Err(UNSUPPORTED),
            }
        }
    };
}

apis! {
    0 Produce(ProduceRequest), 3..=9, flexible 9;
    1 Fetch(FetchRequest), 4..=12, flexible 12;
    2 ListOffsets(ListOffsetsRequest), 1..=7, flexible 6;
    3 Metadata(MetadataRequest), 0..=12, flexible 9;
    8 OffsetCommit(OffsetCommitRequest), 2..=9, flexible 8;
    9 OffsetFetch(OffsetFetchRequest), 1..=9, flexible 6;
    10 FindCoordinator(FindCoordinatorRequest), 0..=4, flexible 3;
    11 JoinGroup(JoinGroupRequest), 0..=9, flexible 6;
    12 Heartbeat(HeartbeatRequest), 0..=4, flexible 4;
    13 LeaveGroup(LeaveGroupRequest), 0..=5, flexible 4;
    14 SyncGroup(SyncGroupRequest), 0..=5, flexible 4;
    15 DescribeGroups(DescribeGroupsRequest), 0..=5, flexible 5;
    16 ListGroups(ListGroupsRequest), 0..=5, flexible 3;
    17 SaslHandshake(SaslHandshakeRequest), 0..=1, flexible NEVER;
    18 ApiVersions(ApiVersionsRequest), 0..=4, flexible 3;
    19 CreateTopics(CreateTopicsRequest), 2..=7, flexible 5;
    20 DeleteTopics(DeleteTopicsRequest), 1..=5, flexible 4;
    21 DeleteRecords(DeleteRecordsRequest), 0..=2, flexible 2;
    22 InitProducerId(InitProducerIdRequest), 0..=4, flexible 2;
    23 OffsetForLeaderEpoch(OffsetForLeaderEpochRequest), 2..=4, flexible 4;
    32 DescribeConfigs(DescribeConfigsRequest), 1..=4, flexible 4;
    33 AlterConfigs(AlterConfigsRequest<Setting>), 0..=2, flexible 2;
    35 DescribeLogDirs(DescribeLogDirsRequest), 1..=4, flexible 2;
    36 SaslAuthenticate(SaslAuthenticateRequest), 0..=2, flexible 2;
    37 CreatePartitions(CreatePartitionsRequest), 0..=3, flexible 2;
    42 DeleteGroups(DeleteGroupsRequest), 0..=2, flexible 2;
    44 IncrementalAlterConfigs(AlterConfigsRequest<SettingChange>), 0..=1, flexible 1;
    47 OffsetDelete(OffsetDeleteRequest), 0..=0, flexible NEVER;
    60 DescribeCluster(DescribeClusterRequest), 0..=1, flexible 0;
    // Listed only to be refused: librdkafka would otherwise wait for it without an error.
    68 ConsumerGroupHeartbeat(ConsumerGroupHeartbeatRequest), 0..=1, flexible 0;
    76 ShareGroupHeartbeat(ShareGroupHeartbeatRequest), 1..=1, flexible 0;
    77 ShareGroupDescribe(ShareGroupDescribeRequest), 1..=1, flexible 0;
    78 ShareFetch(ShareFetchRequest), 1..=2, flexible 0;
    79 ShareAcknowledge(ShareAcknowledgeRequest), 1..=2, flexible 0;
}

const UNSUPPORTED: Malformed = Malformed("its API or version is not supported");

/// The header of a request.
#[derive(Clone, Debug, Default)]
pub struct RequestHeader {
    pub version: i16,
    pub client_id: String,
    /// The memory that the decoded request takes besides its frame, in bytes.
    pub decoded_size: usize,
    key: i16,
    correlation_id: i32,
    is_flexible: bool,
    /// An ApiVersions request that is too new, and is answered in version 0.
    is_too_new: bool,
}

impl Request {
    /// Decodes a frame without its length prefix.
    ///
    /// # Errors
    /// The request is malformed or unsupported, or would take more than [`crate::DECODED_SIZE_MAX`].
    pub fn decode(frame: &Bytes) -> Result<(RequestHeader, Self), Malformed> {
        let mut input = Decoder::new(frame);
        let key = input.read()?;
        let version = input.read()?;
        let correlation_id = input.read()?;
        let header = RequestHeader { key, correlation_id, ..Default::default() };
        let is_supported =
            |(known, min, max, _): &&(i16, i16, i16, i16)| *known == key && (*min..=*max).contains(&version);
        let is_flexible = match APIS.iter().find(is_supported) {
            Some((.., flexible)) => version >= *flexible,
            None if key == API_VERSIONS => {
                return Ok((RequestHeader { is_too_new: true, ..header }, Self::ApiVersions(Default::default())));
            }
            None => return Err(UNSUPPORTED),
        };
        // The client id has a fixed-size length in all versions.
        let client_id = input.read::<Option<String>>()?.unwrap_or_default();
        (input.version, input.is_flexible) = (version, is_flexible);
        input.skip_tags()?;
        let request = decode_body(key, &mut input)?;
        Ok((RequestHeader { version, client_id, is_flexible, decoded_size: input.allocated_size, ..header }, request))
    }
}

impl RequestHeader {
    /// The frame that answers this request, in pieces and with its length prefix.
    pub fn respond(&self, response: &dyn Encode) -> Vec<Bytes> {
        let mut out = Encoder::default();
        (out.version, out.is_flexible) = (self.version, self.is_flexible);
        self.correlation_id.encode(&mut out);
        if self.key != API_VERSIONS {
            out.end_structure();
        }
        response.encode(&mut out);
        let mut pieces = out.finish();
        let size: usize = pieces.iter().map(Bytes::len).sum();
        pieces.insert(0, Bytes::copy_from_slice(&(size as u32).to_be_bytes()));
        pieces
    }

    /// The response to an ApiVersions request with this header.
    #[must_use]
    pub fn api_versions(&self) -> ApiVersionsResponse {
        // librdkafka stops compressing unless Produce starts at version 0.
        let apis =
            APIS.iter().map(|&(key, min, max, _)| ApiVersion { key, min: if key == PRODUCE { 0 } else { min }, max });
        let code = if self.is_too_new { Code::UnsupportedVersion } else { Code::None };
        ApiVersionsResponse { code, apis: apis.collect(), throttle_ms: 0 }
    }
}
