//! Runs modules compiled by OPA, using version 1.x of its [ABI](https://www.openpolicyagent.org/docs/wasm).

use std::collections::BTreeMap;
use std::panic;
use std::sync::Arc;

use arqon_proto::PolicyError;
use wasmtime::{Caller, Instance, Linker, Memory, Module, Store, TypedFunc, WasmParams, WasmResults};

use crate::builtins::{self, Builtin, Value};
use crate::engine::{HostFailure, Limits, MemoryLimiter, charge, classify, engine};

const MODULE: &str = "env";
const IMPORTS: [&str; 8] = [
    "memory",
    "opa_abort",
    "opa_println",
    "opa_builtin0",
    "opa_builtin1",
    "opa_builtin2",
    "opa_builtin3",
    "opa_builtin4",
];
/// Maximum size of a serialized builtin argument, in bytes.
const ARGUMENT_SIZE_MAX: usize = 4 << 20;
/// Extra memory pages, matching the minimum that OPA's own host provides.
const SPARE_PAGE_COUNT: u64 = 16;
const MESSAGE_SIZE_MAX: usize = 1_000;
/// Fuel charged for each byte passed between a guest and a builtin.
const FUEL_PER_BYTE: u64 = 20;

/// A compiled module and the state shared by its instances.
pub(crate) struct Program {
    module: Module,
    /// The policy's `data` document, as JSON.
    data: Vec<u8>,
    linker: Linker<Host>,
    builtins: Arc<BTreeMap<i32, Builtin>>,
    entrypoint: i32,
    rule: String,
}

/// Per-instance state available to host functions.
struct Host {
    limiter: MemoryLimiter,
    memory: Option<Memory>,
    builtins: Arc<BTreeMap<i32, Builtin>>,
    text_functions: Option<TextFunctions>,
}

/// Guest functions used to exchange values as text.
#[derive(Clone)]
struct TextFunctions {
    malloc: TypedFunc<u32, u32>,
    value_dump: TypedFunc<u32, u32>,
    value_parse: TypedFunc<(u32, u32), u32>,
}

/// An instance that is ready to evaluate.
pub(crate) struct Guest {
    store: Store<Host>,
    memory: Memory,
    instance: Instance,
    exports: Exports,
    /// The heap pointer before the first evaluation.
    heap: u32,
    data: u32,
}

struct Exports {
    malloc: TypedFunc<u32, u32>,
    json_parse: TypedFunc<(u32, u32), u32>,
    json_dump: TypedFunc<u32, u32>,
    heap_set: TypedFunc<u32, ()>,
    context_new: TypedFunc<(), u32>,
    set_input: TypedFunc<(u32, u32), ()>,
    set_data: TypedFunc<(u32, u32), ()>,
    set_entrypoint: TypedFunc<(u32, i32), ()>,
    eval: TypedFunc<u32, i32>,
    get_result: TypedFunc<u32, u32>,
}

/// Whether the module was compiled by OPA.
pub(crate) fn is_compatible(module: &Module) -> bool {
    module.get_export("opa_eval_ctx_new").is_some()
}

/// Whether an instance of the module in `bytes` can safely evaluate more than one event.
///
/// Up to OPA 1.23.2, `json.is_valid("true")` corrupts the module's static memory and changes later results
/// (GHSA-7f3v-xhx9-r8wj). A module does not record its compiler's version, but its name section lists the functions it
/// uses.
pub(crate) fn is_reusable(bytes: &[u8]) -> bool {
    const CORRUPTING: &[u8] = b"opa_json_is_valid";
    !bytes.windows(CORRUPTING.len()).any(|name| name == CORRUPTING)
}

impl Program {
    /// Prepares a module and selects its entrypoint.
    pub(crate) fn new(
        module: Module,
        data: Vec<u8>,
        entrypoint: Option<&str>,
        limits: &Limits,
    ) -> Result<Self, PolicyError> {
        let linker = linker().map_err(|error| classify(&error, || error.to_string()))?;
        for import in module.imports() {
            let from = import.module();
            let name = import.name();
            if from != MODULE || !IMPORTS.contains(&name) {
                return Err(format!("the module imports {from}.{name}, which is not available to policies").into());
            }
        }
        let mut program = Self { module, data, linker, builtins: Arc::default(), entrypoint: 0, rule: String::new() };
        let mut guest = program.start(limits)?;
        let mut list_ids = |name| {
            guest.list_ids(name).map_err(|error| {
                classify(&error, || format!("cannot read the module's {name}: {}", limits.explain(&error)))
            })
        };
        let builtins = list_ids("builtins")?.into_iter().map(|(name, id)| match builtins::find(&name) {
            Some(builtin) => Ok((id, builtin)),
            None => Err(format!("the policy calls {name}, which is not available to policies")),
        });
        program.builtins = Arc::new(builtins.collect::<Result<_, _>>()?);
        (program.rule, program.entrypoint) = select_entrypoint(&list_ids("entrypoints")?, entrypoint)?;
        Ok(program)
    }

    /// The entrypoint rule, such as `rig/pulse/deny`.
    pub(crate) fn rule(&self) -> &str {
        &self.rule
    }

    /// Creates an instance, under the same limits as one evaluation.
    pub(crate) fn start(&self, limits: &Limits) -> Result<Guest, PolicyError> {
        let host = Host {
            limiter: MemoryLimiter(limits.memory_size),
            memory: None,
            builtins: self.builtins.clone(),
            text_functions: None,
        };
        let mut store = Store::new(engine()?, host);
        store.limiter(|host| &mut host.limiter);
        let clock_guard = limits.arm(&mut store)?;
        let guest = self.instantiate(store).map_err(|error| limits.explain(&error));
        drop(clock_guard);
        guest
    }

    fn instantiate(&self, mut store: Store<Host>) -> wasmtime::Result<Guest> {
        let mut linker = self.linker.clone();
        let memory_type = self.module.imports().find_map(|import| import.ty().memory().cloned());
        let memory_type = memory_type.ok_or_else(|| wasmtime::format_err!("the module does not import env.memory"))?;
        let memory = Memory::new(&mut store, memory_type)?;
        // The minimum memory that the compiler declares omits some of its tables.
        memory.grow(&mut store, SPARE_PAGE_COUNT)?;
        store.data_mut().memory = Some(memory);
        linker.define(&store, MODULE, "memory", memory)?;
        let instance = linker.instantiate(&mut store, &self.module)?;
        let exports = Exports::of(&mut store, &instance)?;
        store.data_mut().text_functions = Some(TextFunctions {
            malloc: exports.malloc.clone(),
            value_dump: function(&mut store, &instance, "opa_value_dump")?,
            value_parse: function(&mut store, &instance, "opa_value_parse")?,
        });
        let heap_get: TypedFunc<(), u32> = function(&mut store, &instance, "opa_heap_ptr_get")?;
        let mut guest = Guest { store, memory, instance, exports, heap: 0, data: 0 };
        guest.data = guest.write_json(&self.data)?;
        guest.heap = heap_get.call(&mut guest.store, ())?;
        Ok(guest)
    }
}

/// Selects the entrypoint and returns its name and id.
fn select_entrypoint(entrypoints: &BTreeMap<String, i32>, requested: Option<&str>) -> Result<(String, i32), String> {
    let names = entrypoints.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
    let chosen = match requested {
        // OPA writes a rule both as a path and as a reference.
        Some(requested) => {
            let path = requested.trim_start_matches("data.").replace('.', "/");
            entrypoints.get_key_value(requested).or_else(|| entrypoints.get_key_value(&path))
        }
        None if entrypoints.len() > 1 => {
            return Err(format!("the module has several entrypoints; choose one with --entrypoint: {names}"));
        }
        None => entrypoints.first_key_value(),
    };
    let Some((rule, number)) = chosen else {
        return Err(match requested {
            Some(requested) => format!("the module has no entrypoint {requested:?}; available entrypoints: {names}"),
            None => "the module has no entrypoint; build it with opa build -t wasm -e PACKAGE/RULE".to_owned(),
        });
    };
    Ok((rule.clone(), *number))
}

impl Exports {
    fn of(store: &mut Store<Host>, instance: &Instance) -> wasmtime::Result<Self> {
        Ok(Self {
            malloc: function(store, instance, "opa_malloc")?,
            json_parse: function(store, instance, "opa_json_parse")?,
            json_dump: function(store, instance, "opa_json_dump")?,
            heap_set: function(store, instance, "opa_heap_ptr_set")?,
            context_new: function(store, instance, "opa_eval_ctx_new")?,
            set_input: function(store, instance, "opa_eval_ctx_set_input")?,
            set_data: function(store, instance, "opa_eval_ctx_set_data")?,
            set_entrypoint: function(store, instance, "opa_eval_ctx_set_entrypoint")?,
            eval: function(store, instance, "eval")?,
            get_result: function(store, instance, "opa_eval_ctx_get_result")?,
        })
    }
}

fn function<P: WasmParams, R: WasmResults>(
    store: &mut Store<Host>,
    instance: &Instance,
    name: &str,
) -> wasmtime::Result<TypedFunc<P, R>> {
    instance
        .get_typed_func(store, name)
        .map_err(|error| error.context(format!("cannot use the module's export {name}")))
}

impl Guest {
    /// Bytes of guest memory beyond the policy's data.
    pub(crate) fn growth(&self) -> usize {
        self.memory.data_size(&self.store).saturating_sub(self.heap as usize)
    }

    /// Evaluates the rule on the JSON `input`. Returns the result set as JSON, and the fuel consumed.
    pub(crate) fn query(
        &mut self,
        program: &Program,
        input: &[u8],
        limits: &Limits,
    ) -> (Result<&[u8], PolicyError>, u64) {
        let clock_guard = match limits.arm(&mut self.store) {
            Ok(clock_guard) => clock_guard,
            Err(error) => return (Err(error), 0),
        };
        let result = self.evaluate(program.entrypoint, input);
        drop(clock_guard);
        let fuel = limits.fuel - self.store.get_fuel().unwrap_or(0).min(limits.fuel);
        let text = match result {
            Ok(address) => text_at(self.memory.data(&self.store), address, usize::MAX)
                .ok_or_else(|| PolicyError::Module("the policy's result is outside its memory".to_owned())),
            Err(error) => Err(limits.explain(&error)),
        };
        (text, fuel)
    }

    fn evaluate(&mut self, entrypoint: i32, input: &[u8]) -> wasmtime::Result<u32> {
        // Reset the heap, or every evaluation would leak its values.
        self.exports.heap_set.call(&mut self.store, self.heap)?;
        let input = self.write_json(input)?;
        let store = &mut self.store;
        let exports = &self.exports;
        let context = exports.context_new.call(&mut *store, ())?;
        exports.set_input.call(&mut *store, (context, input))?;
        exports.set_data.call(&mut *store, (context, self.data))?;
        exports.set_entrypoint.call(&mut *store, (context, entrypoint))?;
        exports.eval.call(&mut *store, context)?;
        let result = exports.get_result.call(&mut *store, context)?;
        exports.json_dump.call(&mut *store, result)
    }

    /// Parses JSON into a guest value.
    fn write_json(&mut self, text: &[u8]) -> wasmtime::Result<u32> {
        let size = u32::try_from(text.len())?;
        let address = self.exports.malloc.call(&mut self.store, size)?;
        self.memory.write(&mut self.store, address as usize, text)?;
        match self.exports.json_parse.call(&mut self.store, (address, size))? {
            0 => wasmtime::bail!("the policy cannot parse its JSON input or data"),
            value => Ok(value),
        }
    }

    /// Names and numbers of the module's entrypoints or builtins.
    fn list_ids(&mut self, name: &str) -> wasmtime::Result<BTreeMap<String, i32>> {
        let list: TypedFunc<(), u32> = function(&mut self.store, &self.instance, name)?;
        let ids = list.call(&mut self.store, ())?;
        let address = self.exports.json_dump.call(&mut self.store, ids)?;
        let text = text_at(self.memory.data(&self.store), address, usize::MAX);
        serde_json::from_slice(text.unwrap_or_default()).map_err(|error| wasmtime::format_err!("{error}"))
    }
}

/// The NUL-terminated string at `address`.
fn text_at(memory: &[u8], address: u32, size_max: usize) -> Option<&[u8]> {
    let rest = memory.get(address as usize..)?;
    let end = rest.iter().take(size_max.saturating_add(1)).position(|byte| *byte == 0)?;
    Some(&rest[..end])
}

fn linker() -> wasmtime::Result<Linker<Host>> {
    let mut linker = Linker::new(engine().map_err(|error| HostFailure(error.to_string()))?);
    linker.func_wrap(MODULE, "opa_abort", |caller: Caller<'_, Host>, address: u32| -> wasmtime::Result<()> {
        let memory = caller.data().memory.map_or(&[][..], |memory| memory.data(&caller));
        let message = text_at(memory, address, MESSAGE_SIZE_MAX).unwrap_or_default();
        wasmtime::bail!("the policy aborted: {}", String::from_utf8_lossy(message))
    })?;
    linker.func_wrap(MODULE, "opa_println", |_: u32| ())?;
    linker.func_wrap(MODULE, "opa_builtin0", |caller: Caller<'_, Host>, id: i32, _: u32| call(caller, id, &[]))?;
    linker.func_wrap(MODULE, "opa_builtin1", |caller: Caller<'_, Host>, id: i32, _: u32, a: u32| {
        call(caller, id, &[a])
    })?;
    linker.func_wrap(MODULE, "opa_builtin2", |caller: Caller<'_, Host>, id: i32, _: u32, a: u32, b: u32| {
        call(caller, id, &[a, b])
    })?;
    linker.func_wrap(MODULE, "opa_builtin3", |caller: Caller<'_, Host>, id: i32, _: u32, a: u32, b: u32, c: u32| {
        call(caller, id, &[a, b, c])
    })?;
    linker.func_wrap(
        MODULE,
        "opa_builtin4",
        |caller: Caller<'_, Host>, id: i32, _: u32, a: u32, b: u32, c: u32, d: u32| call(caller, id, &[a, b, c, d]),
    )?;
    Ok(linker)
}

/// Calls a builtin. Returns the address of its result, or 0 for "undefined".
fn call(mut caller: Caller<'_, Host>, id: i32, arguments: &[u32]) -> wasmtime::Result<u32> {
    let host = caller.data();
    let (Some(builtin), Some(text_functions), Some(memory)) =
        (host.builtins.get(&id).copied(), host.text_functions.clone(), host.memory)
    else {
        wasmtime::bail!("the policy called builtin {id}, which it does not declare");
    };
    let mut values = Vec::with_capacity(arguments.len());
    for argument in arguments {
        let address = text_functions.value_dump.call(&mut caller, *argument)?;
        let text = text_at(memory.data(&caller), address, ARGUMENT_SIZE_MAX);
        let text = text.ok_or_else(|| {
            wasmtime::format_err!(
                "a builtin argument is outside the policy's memory or exceeds {ARGUMENT_SIZE_MAX} bytes"
            )
        })?;
        let size = text.len();
        let value = Value::parse(&String::from_utf8_lossy(text));
        charge(&mut caller, FUEL_PER_BYTE * size as u64)?;
        values
            .push(value.ok_or_else(|| wasmtime::format_err!("a builtin argument is malformed or nested too deeply"))?);
    }
    // No policy may crash the host, even if it triggers a bug in a builtin.
    let value = panic::catch_unwind(|| builtin(&values));
    let value = value.map_err(|_| HostFailure("a Rego builtin panicked".to_owned()))?;
    let Some(value) = value else { return Ok(0) };
    let text = value.to_string();
    charge(&mut caller, FUEL_PER_BYTE * text.len() as u64)?;
    let size = u32::try_from(text.len())?;
    let address = text_functions.malloc.call(&mut caller, size)?;
    memory.write(&mut caller, address as usize, text.as_bytes())?;
    text_functions.value_parse.call(&mut caller, (address, size))
}
