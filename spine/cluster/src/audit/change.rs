//! Which requests change something, and what their records say about them.
//!
//! A request's parameters are its protobuf fields, except those of type `bytes` (modules, payloads and secrets) and the
//! values of headers, which may be credentials.

use std::sync::OnceLock;

use arqon_proto::wire::{self, frame::Body};
use arqon_spine_core::state::truncated;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, ReflectMessage};
use serde_json::{Map, Value};

use self::Class::{Cancel, Ordinary, Repair, Stop};

/// Limits of one text, in bytes, and of one list in the parameters.
const TEXT_SIZE_MAX: usize = 2 << 10;
const ITEM_COUNT_MAX: usize = 1_000;
const HEADER_VALUE_FIELD: &str = "arqonbus.v1.JobHeader.value";

/// How a change is treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    Ordinary,
    /// Served even if its record cannot be queued.
    Repair,
    /// Like a repair, and its response hardly waits for the record.
    Stop,
    /// Needs no administrative permission, so it has a budget.
    Cancel,
}

/// The requests that change something, with the fields that name their object. A control call that is in neither table
/// is recorded too.
const CHANGES: &[(&str, Class, &[&str])] = &[
    ("CreateTopic", Ordinary, &["/config/name"]),
    ("DeleteTopic", Ordinary, &["/topic"]),
    ("RestoreTopic", Ordinary, &["/topic"]),
    ("CancelTopicRestore", Ordinary, &["/topic"]),
    ("AlterTopic", Ordinary, &["/topic"]),
    ("TrimTopic", Ordinary, &["/topic"]),
    ("CompactTopic", Ordinary, &["/topic"]),
    ("CreateGroup", Ordinary, &["/topic", "/group"]),
    ("DeleteGroup", Ordinary, &["/topic", "/group"]),
    ("ResetConsumerGroup", Ordinary, &["/topic", "/group"]),
    ("PauseQueue", Repair, &["/topic", "/group"]),
    ("ConfigureQueue", Ordinary, &["/topic"]),
    ("ChangeSchedule", Ordinary, &["/name"]),
    ("HandleDeadLetters", Ordinary, &["/topic"]),
    ("CancelJob", Cancel, &["/topic", "/partition", "/offset"]),
    ("AnswerJob", Cancel, &["/topic", "/partition", "/offset"]),
    ("ChangeBudget", Ordinary, &["/topic"]),
    ("AcknowledgePulses", Ordinary, &["/topic"]),
    ("StopOperator", Stop, &["/stop/operator_type"]),
    ("ApplyCircuit", Ordinary, &["/name"]),
    ("DeleteCircuit", Ordinary, &["/name"]),
    ("PauseCircuit", Ordinary, &["/name", "/edge"]),
    ("ResumeCircuit", Ordinary, &["/name", "/edge"]),
    ("StartReplay", Ordinary, &["/spec/source", "/spec/name"]),
    ("ChangeReplay", Ordinary, &["/name"]),
    ("PromoteOperator", Ordinary, &["/promotion/operator_type", "/promotion/version"]),
    ("ChangeApp", Ordinary, &["/app", "/version"]),
    ("ChangeCanary", Ordinary, &["/promotion/operator_type", "/promotion/version"]),
    ("RecordVerdict", Ordinary, &["/verdict/app", "/verdict/operator_type", "/verdict/version"]),
    ("ChangeOperatorVersion", Ordinary, &["/operator_type", "/version"]),
    ("AddPolicy", Ordinary, &["/policy/name"]),
    ("RemovePolicy", Ordinary, &["/name"]),
    ("BindPolicy", Ordinary, &["/binding/pattern"]),
    ("UnbindPolicy", Ordinary, &["/pattern"]),
    ("SetQuota", Ordinary, &["/quota/tenant"]),
    ("RevokeTokens", Repair, &["/tenant", "/subject", "/id"]),
    ("RestoreTokens", Ordinary, &["/tenant", "/subject", "/id"]),
    ("AddNode", Repair, &["/info/node"]),
    ("RemoveNode", Repair, &["/node"]),
    ("DrainNode", Repair, &["/node"]),
    ("MovePartition", Repair, &["/tenant", "/topic", "/partition"]),
    ("TransferLeader", Repair, &["/tenant", "/topic", "/partition"]),
    ("StartRebalance", Repair, &["/rebalance/number"]),
    ("CancelRebalance", Repair, &[]),
    ("FinishUpgrade", Ordinary, &[]),
    ("RepairArchive", Repair, &[]),
    ("DisableArchive", Ordinary, &[]),
    ("ReleaseRetention", Ordinary, &[]),
    ("AcceptTime", Repair, &[]),
    ("RecoverPartition", Repair, &["/tenant", "/topic", "/partition"]),
    // It changes nothing, but a backup reads the data of all tenants.
    ("BackUpMetadata", Repair, &[]),
];

/// The control calls that change nothing, or only advance a replay whose start is recorded.
const READS: &[&str] = &[
    "ArchiveStatus",
    "ClusterStatus",
    "DescribeCircuit",
    "DescribeReplay",
    "DescribeTopic",
    "DescribeTopicBackup",
    "DescribeTopicRestore",
    "DriveReplay",
    "FeedReplay",
    "GetPolicy",
    "ListApps",
    "ListCircuits",
    "ListConsumerGroups",
    "ListDeadLetters",
    "ListOperatorVersions",
    "ListOperators",
    "ListPolicies",
    "ListPromotions",
    "ListReplays",
    "ListRevocations",
    "ListTenants",
    "ListTopics",
    "PlanRebalance",
    "PreviewDeletion",
    "ReadAudit",
    "ReadBackup",
];

/// What a request asks for.
#[derive(Debug)]
pub struct Change {
    pub(super) operation: &'static str,
    pub(super) class: Class,
    pub(super) object: String,
    pub(super) parameters: Value,
}

impl Change {
    /// Whether the response should wait until the change is in effect on all nodes.
    pub fn is_of_settings(&self) -> bool {
        arqon_proto::changes_settings(self.operation)
    }
}

/// Finds the change in a request.
#[derive(Default)]
pub(super) struct Classifier {
    /// Decoded at the first change.
    descriptors: OnceLock<DescriptorPool>,
}

impl Classifier {
    fn descriptors(&self) -> &DescriptorPool {
        self.descriptors.get_or_init(|| DescriptorPool::decode(wire::DESCRIPTORS).expect("the build generated them"))
    }

    /// `message` is the name of the request's type.
    pub(super) fn of_message(&self, message: &'static str, encode: &dyn Fn() -> Vec<u8>) -> Option<Change> {
        let operation = message.trim_end_matches("Request");
        if READS.contains(&operation) {
            return None;
        }
        let descriptor = self.descriptors().get_message_by_name(&format!("arqonbus.v1.{message}"));
        let request = descriptor.and_then(|descriptor| DynamicMessage::decode(descriptor, &*encode()).ok());
        let parameters = request.map_or(Value::Null, |request| fields_of(&request));
        if parameters["dry_run"] == true {
            return None;
        }
        let known = CHANGES.iter().find(|(name, ..)| *name == operation);
        let (class, paths) = known.map_or((Ordinary, &[][..]), |(_, class, paths)| (*class, *paths));
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let object: Vec<_> = paths.iter().filter_map(|path| parameters.pointer(path)).map(text).collect();
        Some(Change { operation, class, object: object.join("/"), parameters })
    }

    pub(super) fn of_frame(&self, request: &Body) -> Option<Change> {
        match request {
            Body::CreateTopic(request) => self.of_message("CreateTopic", &|| request.encode_to_vec()),
            Body::PauseQueue(request) => self.of_message("PauseQueueRequest", &|| request.encode_to_vec()),
            Body::HandleDeadLetters(request) => {
                self.of_message("HandleDeadLettersRequest", &|| request.encode_to_vec())
            }
            Body::ConfigureQueue(request) => self.of_message("ConfigureQueue", &|| request.encode_to_vec()),
            Body::ChangeSchedule(request) => self.of_message("ChangeSchedule", &|| request.encode_to_vec()),
            Body::CancelJob(request) => self.of_message("CancelJob", &|| request.encode_to_vec()),
            Body::AnswerJob(request) => {
                let without_answer = wire::AnswerJob { answer: Default::default(), ..(**request).clone() };
                self.of_message("AnswerJob", &|| without_answer.encode_to_vec())
            }
            Body::ChangeBudget(request) if request.change.is_some() => {
                self.of_message("ChangeBudget", &|| request.encode_to_vec())
            }
            Body::AcknowledgePulses(request) => self.of_message("AcknowledgePulses", &|| request.encode_to_vec()),
            Body::StopOperator(request) => self.of_message("StopOperator", &|| request.encode_to_vec()),
            Body::ReportRefusal(report) => match wire::Frame::from_wire(report.frame.clone()).ok()?.0.body? {
                Body::ReportRefusal(_) => None,
                refused => self.of_frame(&refused),
            },
            _ => None,
        }
    }
}

/// Omits absent fields and empty texts and lists. Zero and `false` are kept: an offset of 0 is a parameter too.
fn fields_of(message: &DynamicMessage) -> Value {
    let mut fields = Map::new();
    for field in message.descriptor().fields() {
        let kind = field.kind();
        let is_scalar = !field.supports_presence() && !field.is_list() && kind != Kind::String;
        let is_content = kind == Kind::Bytes || field.full_name() == HEADER_VALUE_FIELD;
        if !is_content && (is_scalar || message.has_field(&field)) {
            fields.insert(field.name().to_owned(), value_of(&message.get_field(&field), &kind));
        }
    }
    fields.into()
}

fn value_of(value: &prost_reflect::Value, kind: &Kind) -> Value {
    use prost_reflect::Value as Field;
    match value {
        Field::Bool(value) => (*value).into(),
        Field::I32(value) => (*value).into(),
        Field::I64(value) => (*value).into(),
        Field::U32(value) => (*value).into(),
        Field::U64(value) => (*value).into(),
        Field::F32(value) => (*value).into(),
        Field::F64(value) => (*value).into(),
        Field::String(text) => truncated(text, TEXT_SIZE_MAX).into(),
        Field::EnumNumber(number) => match kind.as_enum().and_then(|values| values.get_value(*number)) {
            Some(known) => known.name().into(),
            None => (*number).into(),
        },
        Field::Message(message) => fields_of(message),
        Field::List(items) => items.iter().take(ITEM_COUNT_MAX).map(|item| value_of(item, kind)).collect(),
        Field::Bytes(_) | Field::Map(_) => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::Need;
    use serde_json::json;

    use super::*;

    /// The request frames that are not administrative: they move events and jobs, read, or belong to a Shield.
    const UNRECORDED_FRAMES: &[&str] = &[
        "Ack",
        "Attach",
        "Complete",
        "ConsumerSync",
        "DescribeJob",
        "ListJobs",
        "ListSchedules",
        "ReadJobLog",
        "ReportJob",
        "StoreSteps",
        "ReadSteps",
        "DescribeTopic",
        "Fetch",
        "FetchPolicy",
        "Fire",
        "ListDeadLettersRequest",
        "ListOffsets",
        "Nack",
        "Produce",
        "Renew",
        "ReportPulse",
        "SilenceRig",
        "ReportRefusal",
        "ReportVerdicts",
        "WatchIdentity",
        "WatchPolicies",
        "WatchStop",
        "WatchWork",
        "Work",
    ];

    #[test]
    fn every_control_call_is_classified() {
        let service = Classifier::default().descriptors().get_service_by_name("arqonbus.v1.Control").unwrap();
        for call in service.methods() {
            let change = CHANGES.iter().find(|(name, ..)| *name == call.name());
            assert_ne!(change.is_some(), READS.contains(&call.name()), "add {} to CHANGES or to READS", call.name());
            assert_eq!(call.input().name().trim_end_matches("Request"), call.name());
            for path in change.iter().flat_map(|(.., paths)| *paths) {
                let step = |kind: Kind, name| Some(kind.as_message()?.get_field_by_name(name)?.kind());
                let field = path.split('/').skip(1).try_fold(Kind::Message(call.input()), step);
                assert!(field.is_some(), "{} has no field {path}", call.name());
            }
        }
    }

    #[test]
    fn every_request_frame_is_classified() {
        let classifier = Classifier::default();
        let descriptor = classifier.descriptors().get_message_by_name("arqonbus.v1.Frame").unwrap();
        for field in descriptor.oneofs().next().unwrap().fields() {
            let mut frame = DynamicMessage::new(descriptor.clone());
            frame.set_field(&field, prost_reflect::Value::default_value_for_field(&field));
            let mut body = frame.transcode_to::<wire::Frame>().unwrap().body.unwrap();
            if let Body::ChangeBudget(request) = &mut body {
                assert!(classifier.of_frame(&Body::ChangeBudget(request.clone())).is_none(), "it only reads");
                request.change = Some(wire::BudgetChange::default());
            }
            let name = field.kind().as_message().unwrap().name().to_owned();
            let is_change = Need::of(&body).is_some() && !UNRECORDED_FRAMES.contains(&&*name);
            let change = classifier.of_frame(&body);
            assert_eq!(change.is_some(), is_change, "add {name} to `of_frame` or to UNRECORDED_FRAMES");
            assert!(change.is_none_or(|change| CHANGES.iter().any(|(name, ..)| *name == change.operation)), "{name}");
        }
    }

    #[test]
    fn a_schedule_is_recorded_without_the_values_of_its_headers() {
        let headers = vec![wire::JobHeader { name: "authorization".into(), value: "Bearer secret".into() }];
        let change = Some(wire::change_schedule::Change::Set(wire::Schedule { headers, ..Default::default() }));
        let request = wire::ChangeSchedule { name: "nightly".into(), change };
        let change = Classifier::default().of_message("ChangeSchedule", &|| request.encode_to_vec()).unwrap();
        assert_eq!(change.parameters["set"]["headers"], json!([{ "name": "authorization" }]));
    }

    #[test]
    fn parameters_have_no_bytes_and_a_dry_run_is_no_change() {
        let classifier = Classifier::default();
        let policy = wire::PolicyState { name: "pii".into(), module: "secret".into(), ..Default::default() };
        let add = wire::AddPolicyRequest { policy: Some(policy) };
        let change = classifier.of_message("AddPolicyRequest", &|| add.encode_to_vec()).unwrap();
        let expected = json!({ "name": "pii", "input": "POLICY_INPUT_EVENT", "module_size": 0, "time_ms": 0 });
        assert_eq!((&*change.object, &change.parameters["policy"]), ("pii", &expected));
        let apply = wire::ApplyCircuitRequest { dry_run: true, ..Default::default() };
        assert!(classifier.of_message("ApplyCircuitRequest", &|| apply.encode_to_vec()).is_none());
    }
}
