//! Generates `proto/src/generated` from the .proto files. Run `cargo run -p arqon-generate` after changing them. Uses
//! protox, so no system `protoc` is needed.
//!
//! | file | contents | used by |
//! |---|---|---|
//! | `client.rs` | [`CLIENT_MESSAGES`] and their dependencies | every binary |
//! | `control.rs` | all other messages and the gRPC control plane | binaries with the feature `control` |
//! | `descriptors.bin` | the encoded descriptors | gRPC reflection |
//! | `operator.rs` | the gRPC service of operators | the gRPC shim, and services in Rust |

use std::{
    collections::{BTreeSet, HashMap},
    error::Error,
    fs,
    path::Path,
};

use prost_types::{DescriptorProto, FileDescriptorSet};

const FILES: [&str; 11] =
    ["event", "identity", "jobs", "steps", "policy", "quota", "lifecycle", "log", "frame", "peer", "control"];
const OUTPUTS: [&str; 4] = ["client.rs", "control.rs", "descriptors.bin", "operator.rs"];
/// The messages that clients need. Their dependencies are included too.
const CLIENT_MESSAGES: [&str; 9] = [
    "Frame",
    "FrameClient",
    "Event",
    "RecordExtension",
    "Stamps",
    "LeaseClaims",
    "OperatorRegistration",
    "OperatorHeartbeat",
    "StepRecording",
];
const PACKAGE: &str = ".arqonbus.v1.";

fn main() -> Result<(), Box<dyn Error>> {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for (name, content) in OUTPUTS.iter().zip(generate(&proto)?) {
        fs::write(proto.join("src/generated").join(name), content)?;
    }
    Ok(())
}

/// Generates the files in [`OUTPUTS`], in that order, from the .proto files under `proto`.
fn generate(proto: &Path) -> Result<[Vec<u8>; 4], Box<dyn Error>> {
    let files = FILES.map(|name| format!("arqonbus/v1/{name}.proto"));
    let mut all = protox::compile(files, [proto.join("proto")])?;
    // The reflection service serves the descriptors; comments and positions are not needed there.
    for file in &mut all.file {
        file.source_code_info = None;
    }
    let descriptors = prost::Message::encode_to_vec(&all);
    let client = code(for_clients(&all))?;
    let known: BTreeSet<_> = items(&client).into_iter().collect();
    let all = code(all)?;
    let others = items(&all).into_iter().filter(|item| !known.contains(item)).collect::<Vec<_>>();
    // Nodes do not implement this service, so reflection must not list it.
    let operator = code(protox::compile(["arqonbus/v1/operator.proto"], [proto.join("proto")])?)?;
    Ok([client.into_bytes(), others.concat().into_bytes(), descriptors, operator.into_bytes()])
}

/// The Rust code for `messages`.
fn code(messages: FileDescriptorSet) -> Result<String, Box<dyn Error>> {
    let out = tempfile::tempdir()?;
    // Box the largest variants: thousands of the smaller frames may be queued.
    let large = [
        "consumer_sync",
        "fire",
        "report_pulse",
        "silence_rig",
        "watch_stop",
        "rig",
        "stop_status",
        "list_jobs",
        "report_job",
        "store_steps",
        "read_steps",
        "answer_job",
        "change_schedule",
        "complete",
        "completed",
    ];
    let large = large.map(|name| format!(".arqonbus.v1.Frame.body.{name}"));
    let builder = tonic_prost_build::configure().out_dir(out.path()).bytes(".");
    // Likewise the rare fields of messages that are numerous, or among the largest frames.
    let rare = [
        "JobStamp.firing",
        "JobReport.items",
        "StepRecord.arguments",
        "StepRecord.value",
        "TopicDescription.queue",
        "TopicDescription.compaction",
        "TopicDescription.app_versions",
        "TopicDescription.growth",
    ]
    .map(|name| format!("{PACKAGE}{name}"));
    let builder = rare.iter().fold(builder, tonic_prost_build::Builder::boxed);
    large.iter().fold(builder, tonic_prost_build::Builder::boxed).compile_fds(messages)?;
    Ok(fs::read_to_string(out.path().join("arqonbus.v1.rs"))?)
}

/// Splits `code` into top-level items.
fn items(code: &str) -> Vec<&str> {
    let mut items = Vec::new();
    let mut start = 0;
    let mut end = 0;
    for line in code.split_inclusive('\n') {
        end += line.len();
        if !line.starts_with([' ', '/', '#']) && line.trim_end().ends_with('}') {
            items.push(&code[start..end]);
            start = end;
        }
    }
    items
}

/// [`CLIENT_MESSAGES`] and their transitive dependencies.
fn for_clients(all: &FileDescriptorSet) -> FileDescriptorSet {
    let messages: HashMap<_, _> =
        all.file.iter().flat_map(|file| &file.message_type).map(|message| (message.name(), message)).collect();
    let mut wanted = BTreeSet::new();
    let mut pending = CLIENT_MESSAGES.to_vec();
    while let Some(name) = pending.pop() {
        if wanted.insert(name) {
            pending.extend(messages.get(name).into_iter().flat_map(|message| types_in(message)));
        }
    }
    let mut client = all.clone();
    for file in &mut client.file {
        file.service.clear();
        file.message_type.retain(|message| wanted.contains(message.name()));
        file.enum_type.retain(|values| wanted.contains(values.name()));
    }
    client
}

/// The top-level types used by the fields of `message`.
fn types_in(message: &DescriptorProto) -> Vec<&str> {
    let own = message.field.iter().filter_map(|field| field.type_name().strip_prefix(PACKAGE)?.split('.').next());
    own.chain(message.nested_type.iter().flat_map(types_in)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_code_is_up_to_date() {
        let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for (name, fresh) in OUTPUTS.iter().zip(generate(&proto).unwrap()) {
            let is_fresh = fs::read(proto.join("src/generated").join(name)).is_ok_and(|shipped| shipped == fresh);
            assert!(is_fresh, "{name} is out of date with the .proto files; run cargo run -p arqon-generate");
        }
    }
}
