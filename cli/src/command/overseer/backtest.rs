//! `arqon overseer backtest`: evaluates a policy against the events stored in a topic.

use std::collections::BTreeMap;
use std::path::Path;

use arqon_overseer::{Event, Input, Policy, Settings, Verdict};
use arqon_proto::{VERDICTS_TOPIC, policies_of_topic, unpack_module, wire};
use arqon_sdk::{Client, Consumer, ConsumerOptions, From, wire::ErrorCode};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use super::{InputKind, verdict_name};
use crate::command::consume::parse_from;
use crate::connect::ConnectControl;
use crate::files::file_failed;
use crate::{Failure, output};

/// The most events with a verdict other than ALLOW that are shown.
const EXAMPLE_COUNT: usize = 20;

/// Arguments of `arqon overseer backtest`.
#[derive(Clone, Debug, clap::Args)]
pub struct BacktestArgs {
    /// Topic
    topic: String,
    /// Bundle or module file, or the name of a policy in the cluster [default: the policies bound to the topic]
    #[arg(long, value_name = "POLICY")]
    policy: Option<String>,
    /// OPA rule to evaluate; required if the module has several
    #[arg(long, value_name = "NAME")]
    entrypoint: Option<String>,
    /// Input passed to the module
    #[arg(long, value_enum, default_value_t)]
    input: InputKind,
    /// Where to start: earliest, an offset, a timestamp, or a duration ago (7d)
    #[arg(long, value_name = "POSITION", default_value = "earliest", value_parser = parse_from)]
    from: From,
    /// Evaluate at most N events
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// The results of a backtest.
#[derive(Default)]
struct Report {
    counts: BTreeMap<&'static str, u64>,
    examples: Vec<Value>,
    first_ms: Option<u64>,
    /// Events that were blocked or quarantined at publish time, and so are not in the topic.
    rejected_count: u64,
}

/// Evaluates a policy against the events in a topic, without changing anything.
///
/// # Errors
/// The topic or the policy does not exist, the module is unusable, or the policy engine failed.
pub async fn backtest(args: BacktestArgs) -> Result<(), Failure> {
    let (names, policies): (Vec<_>, Vec<_>) = policies(&args).await?.into_iter().unzip();
    let client = args.connect.client().await?;
    let options = ConsumerOptions { from: args.from, stop_at_end: true, ..ConsumerOptions::default() };
    // A bound policy sees only the reference to a large payload, and blocks the event.
    let mut consumer = client.consumer(&args.topic, options).await?.with_payload_references();
    let mut report = Report::default();
    let mut left = args.limit.unwrap_or(u64::MAX);
    while left > 0
        && let Some(event) = consumer.next().await?
    {
        report.first_ms.get_or_insert(event.time_ms);
        block_in_place(|| report.evaluate(&policies, &event))?;
        left -= 1;
    }
    let since_ms = match args.from {
        From::Time(since_ms) => Some(since_ms),
        From::Earliest => None,
        From::Latest | From::Offset(_) => report.first_ms,
    };
    report.rejected_count = count_rejected(&client, &args.topic, since_ms).await?;
    let hashes: Vec<_> = policies.iter().map(Policy::hash).collect();
    report.print(&args, &names.join(", "), &hashes.join(", "))
}

/// The policies to evaluate in order, with their names.
async fn policies(args: &BacktestArgs) -> Result<Vec<(String, Policy)>, Failure> {
    if let Some(file) = args.policy.as_deref().map(Path::new).filter(|file| file.is_file()) {
        let module = std::fs::read(file).map_err(|error| file_failed(file, &error))?;
        let settings =
            Settings { entrypoint: args.entrypoint.clone(), input: args.input.into(), ..Settings::default() };
        let policy = block_in_place(|| Policy::new(&module, &settings));
        let policy = policy.and_then(|policy| policy.require_data().map(|()| policy));
        let policy = policy.map_err(|error| Failure::failed(error).at(file.display()))?;
        return Ok(vec![(file.display().to_string(), policy)]);
    }
    let mut control = args.connect.control().await?;
    let names = match &args.policy {
        Some(name) => vec![name.clone()],
        None => {
            let listed = control.request(wire::ListPoliciesRequest {});
            let bindings = control.client().list_policies(listed).await?.into_inner().bindings;
            let enforced = bindings.iter().filter(|binding| !binding.shadow);
            policies_of_topic(enforced, &args.topic).into_iter().cloned().collect()
        }
    };
    if names.is_empty() {
        return Err(Failure::usage(format!("no policy is bound to {}; specify one with --policy", args.topic)));
    }
    let mut policies = Vec::new();
    for name in names {
        let request = control.request(wire::GetPolicyRequest { name: name.clone() });
        policies.push((name, compile(control.client().get_policy(request).await?.into_inner())?));
    }
    Ok(policies)
}

fn compile(known: wire::PolicyState) -> Result<Policy, Failure> {
    let module = unpack_module(&known.module).ok_or_else(|| Failure::failed("the policy's module is corrupt"))?;
    let input = match known.input() {
        wire::PolicyInput::Event => Input::Event,
        wire::PolicyInput::Payload => Input::Payload,
    };
    let entrypoint = Some(known.entrypoint).filter(|name| !name.is_empty());
    let policy = block_in_place(|| Policy::new(&module, &Settings { entrypoint, input, ..Settings::default() }));
    policy.map_err(Failure::failed)
}

fn strictness(verdict: &Verdict) -> u8 {
    match verdict {
        Verdict::Allow => 0,
        Verdict::Redact(_) => 1,
        Verdict::Quarantine => 2,
        Verdict::Block => 3,
    }
}

impl Report {
    fn evaluate(&mut self, policies: &[Policy], event: &arqon_sdk::Event) -> Result<(), Failure> {
        let mut headers: Vec<_> = arqon_admin::stored_headers(event).collect();
        headers.sort_unstable();
        let mut payload = event.payload.to_vec();
        let mut strictest = Verdict::Allow;
        let mut reasons = Vec::new();
        for policy in policies {
            let input_event = Event {
                topic: &event.topic,
                time_ms: event.time_ms,
                event_type: event.r#type,
                schema: &event.schema,
                key: &event.key,
                headers: headers.clone(),
                payload: &payload,
                is_tombstone: event.is_tombstone(),
            };
            let evaluation = policy.try_evaluate(&event.tenant_id, &input_event).map_err(|error| {
                Failure::failed(error).at(format_args!("event {}/{}", event.partition, event.offset))
            })?;
            if let Verdict::Redact(redacted) = &evaluation.verdict {
                payload.clone_from(redacted);
            }
            if strictness(&evaluation.verdict) > strictness(&strictest) {
                (strictest, reasons) = (evaluation.verdict, evaluation.reasons);
            }
        }
        let verdict = verdict_name(&strictest);
        *self.counts.entry(verdict).or_default() += 1;
        if strictest != Verdict::Allow && self.examples.len() < EXAMPLE_COUNT {
            self.examples.push(json!({
                "partition": event.partition,
                "offset": event.offset,
                "verdict": verdict,
                "reasons": reasons,
            }));
        }
        Ok(())
    }

    fn print(&self, args: &BacktestArgs, policy: &str, hash: &str) -> Result<(), Failure> {
        let total: u64 = self.counts.values().sum();
        if args.json {
            return output::json(&json!({
                "topic": args.topic,
                "policy": policy,
                "hash": hash,
                "events": total,
                "verdicts": self.counts,
                "cannot_be_judged": self.rejected_count,
                "examples": self.examples,
            }));
        }
        output::line(format_args!("{total} events of {} evaluated with {policy}", args.topic))?;
        for (verdict, count) in &self.counts {
            output::line(format_args!("{count:>10}  {verdict}"))?;
        }
        if self.rejected_count > 0 {
            output::line(format_args!(
                "{:>10}  were rejected at publish time and cannot be evaluated",
                self.rejected_count
            ))?;
        }
        for example in &self.examples {
            let reasons = example["reasons"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let reasons: Vec<_> = reasons.collect();
            let partition = &example["partition"];
            let offset = &example["offset"];
            let verdict = example["verdict"].as_str().unwrap_or_default();
            output::line(format_args!("{partition}/{offset}  {verdict}  {}", reasons.join("; ")))?;
        }
        Ok(())
    }
}

/// The number of events that policies have blocked or quarantined for the topic since `since_ms`.
async fn count_rejected(client: &Client, topic: &str, since_ms: Option<u64>) -> Result<u64, Failure> {
    let from = since_ms.map_or(From::Earliest, From::Time);
    let options = ConsumerOptions { from, stop_at_end: true, ..ConsumerOptions::default() };
    let opened: Result<Consumer, _> = client.consumer(VERDICTS_TOPIC, options).await;
    let mut verdicts = match opened {
        Ok(verdicts) => verdicts,
        Err(error) if error.code() == Some(ErrorCode::TargetNotFound) => return Ok(0),
        Err(error) => return Err(error.into()),
    };
    let mut count = 0;
    while let Some(event) = verdicts.next().await? {
        let Ok(record) = serde_json::from_slice::<Value>(&event.payload) else { continue };
        let is_rejection = matches!(record["verdict"].as_str(), Some("BLOCK" | "QUARANTINE"));
        if record["topic"] == topic && is_rejection && record["shadow"] != true {
            count += record["events"].as_u64().unwrap_or(0);
        }
    }
    Ok(count)
}
