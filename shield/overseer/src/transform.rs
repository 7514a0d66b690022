//! Runs modules that use Redpanda's data transform ABI: one record in, any number out.
//!
//! | the guest writes | verdict |
//! |---|---|
//! | the same record | ALLOW |
//! | the record with a different value | ALLOW_WITH_REDACTION |
//! | nothing | BLOCK |
//! | one record, to the topic `quarantine` | QUARANTINE |
//! | anything else | BLOCK |
//!
//! The guest's stderr output becomes the reasons. A guest never returns: it requests the next record. Its instance is
//! dropped at that point, so no state carries over between events.

use arqon_proto::PolicyError;
use wasmtime::{Caller, InstancePre, Linker, Memory, Module, Store};

use crate::engine::{Limits, MemoryLimiter, charge, classify, engine};
use crate::{Evaluation, Event, Verdict, wasi};

const MODULE: &str = "redpanda_transform";
const QUARANTINE: &str = "quarantine";
/// Returned to the guest for a buffer that is too small or holds no record.
const INVALID_BUFFER: i32 = -2;
/// Maximum bytes kept of a guest's stderr.
const STDERR_SIZE_MAX: usize = 4 << 10;

/// A linked module, instantiated once per event.
pub(crate) struct Program(InstancePre<Host>);

/// Per-instance state available to host functions.
pub(crate) struct Host {
    limiter: MemoryLimiter,
    /// The input record, until the guest reads it.
    input: Option<Vec<u8>>,
    has_read_header: bool,
    written: Vec<OutputRecord>,
    stderr: Vec<u8>,
}

impl Host {
    /// Captures the guest's stderr, up to the limit.
    pub(crate) fn print(&mut self, text: &[u8]) {
        let left = STDERR_SIZE_MAX - self.stderr.len();
        self.stderr.extend_from_slice(&text[..text.len().min(left)]);
    }

    fn reasons(&self) -> Vec<String> {
        let stderr = String::from_utf8_lossy(&self.stderr);
        stderr.lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect()
    }
}

/// A record written by the guest, with its destination topic.
struct OutputRecord {
    topic: Option<Vec<u8>>,
    key: Vec<u8>,
    value: Vec<u8>,
    headers: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Stops the guest when it requests the next record.
#[derive(Debug, thiserror::Error)]
#[error("the policy requested the next record")]
struct Finished;

/// Whether a module is a transform.
pub(crate) fn is_compatible(module: &Module) -> bool {
    module.imports().any(|import| import.module() == MODULE)
}

impl Program {
    /// Links a module, and checks that it runs far enough to request a record.
    pub(crate) fn new(module: &Module, limits: &Limits) -> Result<Self, PolicyError> {
        let mut linker = Linker::new(engine()?);
        link(&mut linker).and_then(|()| wasi::link(&mut linker, module)).map_err(|error| error.to_string())?;
        for import in module.imports() {
            let from = import.module();
            let name = import.name();
            if linker.get_by_import(&mut Store::new(engine()?, Host::new(None, limits)), &import).is_none() {
                return Err(format!("the module imports {from}.{name}, which is not available to policies").into());
            }
        }
        let program =
            linker.instantiate_pre(module).map(Self).map_err(|error| classify(&error, || format!("{error:#}")))?;
        let (outcome, host, _) = program.run(None, limits)?;
        outcome.map(|()| program).map_err(|reason| [vec![reason], host.reasons()].concat().join("; ").into())
    }

    /// Evaluates an event in a fresh instance.
    pub(crate) fn evaluate(&self, event: &Event<'_>, limits: &Limits) -> Result<Evaluation, PolicyError> {
        let (outcome, host, fuel) = self.run(Some(encode(event)), limits)?;
        let mut reasons = host.reasons();
        let verdict = match (outcome, host.written.as_slice()) {
            (Err(reason), _) => Err(reason),
            (Ok(()), []) => Ok(Verdict::Block),
            (Ok(()), [record]) => verdict(record, event),
            (Ok(()), _) => Err("the policy wrote more than one record".to_owned()),
        };
        let verdict = verdict.unwrap_or_else(|reason| {
            reasons.insert(0, reason);
            Verdict::Block
        });
        if verdict == Verdict::Block && reasons.is_empty() {
            reasons.push("the policy wrote no record".to_owned());
        }
        Ok(Evaluation { fuel, ..Evaluation::new(verdict, reasons) })
    }

    /// Runs a guest until it asks for more than `input`. The outer error is the engine's, the inner one the guest's.
    fn run(&self, input: Option<Vec<u8>>, limits: &Limits) -> Result<(Result<(), String>, Host, u64), PolicyError> {
        let mut store = Store::new(engine()?, Host::new(input, limits));
        store.limiter(|host| &mut host.limiter);
        let clock_guard = limits.arm(&mut store)?;
        let outcome = self
            .0
            .instantiate(&mut store)
            .and_then(|instance| instance.get_typed_func::<(), ()>(&mut store, "_start")?.call(&mut store, ()));
        drop(clock_guard);
        let fuel = limits.fuel - store.get_fuel().unwrap_or(0).min(limits.fuel);
        let outcome = match outcome {
            Ok(()) => Err("the policy exited before requesting the next record".to_owned()),
            Err(error) if error.is::<Finished>() => Ok(()),
            Err(error) => match limits.explain(&error) {
                PolicyError::Module(reason) => Err(reason),
                failure @ PolicyError::Engine(_) => return Err(failure),
            },
        };
        Ok((outcome, store.into_data(), fuel))
    }
}

impl Host {
    fn new(input: Option<Vec<u8>>, limits: &Limits) -> Self {
        Self {
            limiter: MemoryLimiter(limits.memory_size),
            input,
            has_read_header: false,
            written: Vec::new(),
            stderr: Vec::new(),
        }
    }
}

fn verdict(record: &OutputRecord, event: &Event<'_>) -> Result<Verdict, String> {
    match record.topic.as_deref() {
        Some(topic) if topic == QUARANTINE.as_bytes() => return Ok(Verdict::Quarantine),
        Some(topic) if topic != event.topic.as_bytes() => {
            return Err(format!("the policy wrote to the topic {:?}", String::from_utf8_lossy(topic)));
        }
        _ => {}
    }
    let same_headers = record.headers.len() == event.headers.len()
        && record.headers.iter().zip(&event.headers).all(|((name, value), (given_name, given_value))| {
            name == given_name.as_bytes() && value == given_value.as_bytes()
        });
    if record.key != event.key || !same_headers {
        return Err("the policy changed the key or the headers; only the value may change".to_owned());
    }
    Ok(if record.value == event.payload { Verdict::Allow } else { Verdict::Redact(record.value.clone()) })
}

fn link(linker: &mut Linker<Host>) -> wasmtime::Result<()> {
    linker.func_wrap(MODULE, "check_abi_version_1", || ())?;
    linker.func_wrap(MODULE, "check_abi_version_2", || ())?;
    linker.func_wrap(MODULE, "read_batch_header", read_batch_header)?;
    linker.func_wrap(MODULE, "read_next_record", read_next_record)?;
    linker.func_wrap(MODULE, "write_record", |caller: Caller<'_, Host>, record: u32, size: u32| {
        write(caller, (record, size), (0, 0))
    })?;
    linker.func_wrap(
        MODULE,
        "write_record_with_options",
        |caller: Caller<'_, Host>, record: u32, size: u32, options: u32, options_size: u32| {
            write(caller, (record, size), (options, options_size))
        },
    )?;
    Ok(())
}

/// The calling guest's memory.
pub(crate) fn memory(caller: &mut Caller<'_, Host>) -> wasmtime::Result<Memory> {
    let memory = caller.get_export("memory").and_then(wasmtime::Extern::into_memory);
    memory.ok_or_else(|| wasmtime::format_err!("the module does not export its memory"))
}

/// A bounds-checked slice of guest memory.
pub(crate) fn bytes(memory: &[u8], address: u32, size: u32) -> wasmtime::Result<&[u8]> {
    let rest = memory.get(address as usize..).and_then(|rest| rest.get(..size as usize));
    rest.ok_or_else(|| wasmtime::format_err!("the policy passed a pointer outside its memory"))
}

/// Describes a one-record batch and the buffer size that it needs. Values that would come from a log are zero.
#[expect(clippy::too_many_arguments, reason = "the ABI defines the arguments")]
fn read_batch_header(
    mut caller: Caller<'_, Host>,
    base_offset: u32,
    record_count: u32,
    leader_epoch: u32,
    attributes: u32,
    last_offset_delta: u32,
    base_timestamp: u32,
    max_timestamp: u32,
    producer_id: u32,
    producer_epoch: u32,
    base_sequence: u32,
) -> wasmtime::Result<i32> {
    let host = caller.data_mut();
    let size = match &host.input {
        Some(input) if !host.has_read_header => input.len(),
        _ => return Err(Finished.into()),
    };
    host.has_read_header = true;
    let memory = memory(&mut caller)?;
    for (address, number) in [
        (base_offset, &[0; 8][..]),
        (record_count, &1_i32.to_le_bytes()),
        (leader_epoch, &[0; 4]),
        (attributes, &[0; 2]),
        (last_offset_delta, &[0; 4]),
        (base_timestamp, &[0; 8]),
        (max_timestamp, &[0; 8]),
        (producer_id, &[0; 8]),
        (producer_epoch, &[0; 2]),
        (base_sequence, &[0; 4]),
    ] {
        memory.write(&mut caller, address as usize, number)?;
    }
    Ok(i32::try_from(size)?)
}

fn read_next_record(
    mut caller: Caller<'_, Host>,
    attributes: u32,
    timestamp: u32,
    offset: u32,
    buffer: u32,
    buffer_size: u32,
) -> wasmtime::Result<i32> {
    let host = caller.data_mut();
    let Some(input) = host.input.take_if(|input| host.has_read_header && input.len() <= buffer_size as usize) else {
        return Ok(INVALID_BUFFER);
    };
    let memory = memory(&mut caller)?;
    memory.write(&mut caller, attributes as usize, &[0])?;
    memory.write(&mut caller, timestamp as usize, &[0; 8])?;
    memory.write(&mut caller, offset as usize, &[0; 8])?;
    memory.write(&mut caller, buffer as usize, &input)?;
    Ok(i32::try_from(input.len())?)
}

/// Receives a record from the guest and returns its size.
fn write(
    mut caller: Caller<'_, Host>,
    (record, size): (u32, u32),
    (options, options_size): (u32, u32),
) -> wasmtime::Result<i32> {
    charge(&mut caller, u64::from(size) + u64::from(options_size))?;
    let memory = memory(&mut caller)?;
    let (memory, host) = memory.data_and_store_mut(&mut caller);
    let written = decode(bytes(memory, record, size)?, bytes(memory, options, options_size)?);
    // A second record already blocks the event, so further ones are not kept.
    match written {
        Some(written) if host.written.len() < 2 => host.written.push(written),
        Some(_) => {}
        None => return Ok(INVALID_BUFFER),
    }
    Ok(i32::try_from(size)?)
}

/// Writes a size as a zigzag varint. -1 means null.
fn put_size(out: &mut Vec<u8>, size: i64) {
    let mut left = ((size << 1) ^ (size >> 63)) as u64;
    while left >= 0x80 {
        out.push(left as u8 | 0x80);
        left >>= 7;
    }
    out.push(left as u8);
}

fn put(out: &mut Vec<u8>, bytes: &[u8]) {
    put_size(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}

fn encode(event: &Event<'_>) -> Vec<u8> {
    let mut out = Vec::with_capacity(event.payload.len() + event.key.len() + 64);
    if event.key.is_empty() {
        put_size(&mut out, -1)
    } else {
        put(&mut out, event.key)
    }
    if event.is_tombstone {
        put_size(&mut out, -1);
    } else {
        put(&mut out, event.payload);
    }
    put_size(&mut out, event.headers.len() as i64);
    for (name, value) in &event.headers {
        put(&mut out, name.as_bytes());
        put(&mut out, value.as_bytes());
    }
    out
}

fn take_size(from: &mut &[u8]) -> Option<i64> {
    let mut number = 0_u64;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = from.split_first()?;
        *from = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some((number >> 1) as i64 ^ -((number & 1) as i64));
        }
    }
    None
}

/// Reads a length-prefixed field. Null is read as empty, so a policy cannot turn a value into a tombstone.
fn take(from: &mut &[u8]) -> Option<Vec<u8>> {
    let size = usize::try_from(take_size(from)?.max(0)).ok()?;
    let (bytes, rest) = from.split_at_checked(size)?;
    *from = rest;
    Some(bytes.to_vec())
}

fn decode(mut record: &[u8], mut options: &[u8]) -> Option<OutputRecord> {
    let key = take(&mut record)?;
    let value = take(&mut record)?;
    let mut headers = Vec::new();
    for _ in 0..take_size(&mut record)? {
        headers.push((take(&mut record)?, take(&mut record)?));
    }
    let topic = match options.split_first() {
        None => None,
        Some((1, rest)) => {
            options = rest;
            Some(take(&mut options)?)
        }
        Some(_) => return None,
    };
    (record.is_empty() && options.is_empty()).then_some(OutputRecord { topic, key, value, headers })
}
