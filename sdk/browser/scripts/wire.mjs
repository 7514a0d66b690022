// Generates src/wire.ts and src/codes.ts: the subset of the client protocol that a browser uses. The messages come from
// the descriptors that the Rust build keeps, so no protobuf compiler is needed.
import { spawnSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import {
  CodeGeneratorRequestSchema,
  CodeGeneratorResponseSchema,
  FileDescriptorSetSchema,
} from "@bufbuild/protobuf/wkt";

// The fields to generate. Protobuf decoding skips all others.
const USED_FIELDS = {
  Frame: `request_id hello welcome error produce produced fetch fetched describe_topic topic_description credit ping pong
    list_offsets offsets_listed describe_job job_description`,
  Hello: "version token client credit_bytes version_max sees_added_partitions",
  Welcome: "version tenant frame_size_max token_ms batch_limit completes_and_watches",
  BatchLimit: "events bytes",
  Error: "code message field retry_after_ms duplicates log_start exact blocked",
  Duplicate: "sequence offset",
  BlockedRecord: "record reasons code",
  Produce: "topic partition partition_count partitioner producer_id",
  Produced: "base_offset time_ms known batch_limit producer_epoch",
  KnownJob: "offset first",
  Fetch: "topic partition offset bytes_max wait_ms linearizable topic_id recoveries jobs accepts_gaps",
  Fetched: "committed log_start layouts next compacted_end",
  RecordExtension: "null_payload",
  Layout: "partition_count offset",
  DescribeTopic: "topic",
  TopicDescription: `topic class partitions results_topic topic_id first_partition_count format identified partitioner
    retention_bytes artifacts_topic message_size_max growth compaction places_keys`,
  Compaction: "",
  GrowthDescription: "key_partitions added",
  PartitionDescription: "partition recoveries",
  Credit: "bytes",
  Ping: "",
  Pong: "",
  ListOffsets: "topic partition earliest latest time_ms topic_id recoveries",
  OffsetsListed: "offset",
  DescribeJob: "topic partition offset topic_id recoveries pipeline",
  JobDescription: "offset state pipelines",
  PipelineQuery: "",
  PipelineList: "pipelines",
  Pipeline: "state steps reason incomplete denied",
  PipelineStep: "topic partition offset time_ms",
  Stamps: "sources stamps",
  StampSource: "topic partition group operator_id operator_version replay_id topic_id",
  Stamp: "source offset attempt first outcome",
};
const ENUMS = ["ErrorCode", "JobState", "Outcome", "Partitioner", "PipelineState"];
const OPTIONS = [
  "esModuleInterop=true",
  "forceLong=number",
  "oneof=unions-value",
  "outputJsonMethods=false",
  "outputPartialMethods=false",
  "outputIndex=false",
  "enumsAsLiterals=true",
  "removeEnumPrefix=true",
  "unrecognizedEnum=false",
  "importSuffix=.js",
];

const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));
const descriptors = readFileSync(path("../../../proto/src/generated/descriptors.bin"));
const files = fromBinary(FileDescriptorSetSchema, descriptors).file;
const named = (list, name) =>
  list.find((item) => item.name === name) ?? raise(`there is no ${name} in the protocol any more`);
const raise = (problem) => {
  throw new Error(problem);
};

const messageType = Object.entries(USED_FIELDS).map(([name, fields]) => {
  const message = named(
    files.flatMap((file) => file.messageType),
    name,
  );
  const used = fields.split(/\s+/).filter(Boolean);
  return { ...message, field: used.map((field) => named(message.field, field)) };
});
const enumType = ENUMS.map((name) =>
  named(
    files.flatMap((file) => file.enumType),
    name,
  ),
);
const common = { package: "arqonbus.v1", syntax: "proto3" };
// The codes are part of the public API; the messages are not.
const protoFile = [
  { ...common, name: "codes.proto", enumType },
  { ...common, name: "wire.proto", dependency: ["codes.proto"], messageType },
];
const request = create(CodeGeneratorRequestSchema, {
  fileToGenerate: protoFile.map(({ name }) => name),
  parameter: OPTIONS.join(),
  protoFile,
});
const plugin = spawnSync(process.execPath, [path("../node_modules/ts-proto/protoc-gen-ts_proto")], {
  input: toBinary(CodeGeneratorRequestSchema, request),
  stdio: ["pipe", "pipe", "inherit"],
});
const response = fromBinary(CodeGeneratorResponseSchema, plugin.stdout);
if (plugin.status !== 0 || response.error) raise(response.error || "ts-proto failed");
for (const { name, content } of response.file) writeFileSync(path(`../src/${name}`), content);
