//! Stubs for the WASI functions that compilers link into every guest: no arguments, environment or files, a frozen
//! clock and deterministic random bytes. The guest's stderr is captured.

use wasmtime::{Caller, ExternType, Linker, Module, Val};

use crate::engine::charge;
use crate::transform::{Host, bytes, memory};

const MODULE: &str = "wasi_snapshot_preview1";
const SUCCESS: i32 = 0;
const BAD_DESCRIPTOR: i32 = 8;
const NOT_SUPPORTED: i32 = 52;
const STANDARD_ERROR: u32 = 2;
const IOVEC_COUNT_MAX: u32 = 1_024;
const RANDOM_BYTE: u8 = 9;

/// Links the WASI functions that `module` imports.
pub(crate) fn link(linker: &mut Linker<Host>, module: &Module) -> wasmtime::Result<()> {
    linker.allow_shadowing(true);
    for import in module.imports().filter(|import| import.module() == MODULE) {
        if let ExternType::Func(function) = import.ty() {
            linker.func_new(MODULE, import.name(), function, |_, _, results| {
                results.fill(Val::I32(NOT_SUPPORTED));
                Ok(())
            })?;
        }
    }
    linker.func_wrap(MODULE, "args_sizes_get", report_empty)?;
    linker.func_wrap(MODULE, "environ_sizes_get", report_empty)?;
    linker.func_wrap(MODULE, "args_get", |_: u32, _: u32| SUCCESS)?;
    linker.func_wrap(MODULE, "environ_get", |_: u32, _: u32| SUCCESS)?;
    linker.func_wrap(MODULE, "clock_res_get", |caller: Caller<'_, Host>, _: u32, out: u32| {
        put(caller, out, &[1, 0, 0, 0, 0, 0, 0, 0])
    })?;
    linker.func_wrap(MODULE, "clock_time_get", |caller: Caller<'_, Host>, _: u32, _: u64, out: u32| {
        put(caller, out, &[0; 8])
    })?;
    linker.func_wrap(MODULE, "random_get", random_get)?;
    linker.func_wrap(MODULE, "sched_yield", || SUCCESS)?;
    linker.func_wrap(MODULE, "fd_write", fd_write)?;
    // This error ends the guest's scan for preopened directories.
    linker.func_wrap(MODULE, "fd_prestat_get", |_: u32, _: u32| BAD_DESCRIPTOR)?;
    linker.func_wrap(MODULE, "proc_exit", |code: i32| -> wasmtime::Result<()> {
        wasmtime::bail!("the policy exited with code {code}")
    })?;
    Ok(())
}

fn put(mut caller: Caller<'_, Host>, address: u32, value: &[u8]) -> wasmtime::Result<i32> {
    memory(&mut caller)?.write(&mut caller, address as usize, value)?;
    Ok(SUCCESS)
}

fn report_empty(mut caller: Caller<'_, Host>, count: u32, size: u32) -> wasmtime::Result<i32> {
    let memory = memory(&mut caller)?;
    memory.write(&mut caller, count as usize, &[0; 4])?;
    memory.write(&mut caller, size as usize, &[0; 4])?;
    Ok(SUCCESS)
}

fn random_get(mut caller: Caller<'_, Host>, buffer: u32, size: u32) -> wasmtime::Result<i32> {
    charge(&mut caller, u64::from(size))?;
    let memory = memory(&mut caller)?;
    bytes(memory.data(&caller), buffer, size)?;
    memory.data_mut(&mut caller)[buffer as usize..][..size as usize].fill(RANDOM_BYTE);
    Ok(SUCCESS)
}

fn fd_write(
    mut caller: Caller<'_, Host>,
    descriptor: u32,
    iovecs: u32,
    count: u32,
    written: u32,
) -> wasmtime::Result<i32> {
    if !matches!(descriptor, 1 | STANDARD_ERROR) || count > IOVEC_COUNT_MAX {
        return Ok(NOT_SUPPORTED);
    }
    let memory = memory(&mut caller)?;
    let (data, host) = memory.data_and_store_mut(&mut caller);
    let mut total = 0_u32;
    for iovec in bytes(data, iovecs, count * 8)?.chunks_exact(8) {
        let number = |at: usize| u32::from_le_bytes([iovec[at], iovec[at + 1], iovec[at + 2], iovec[at + 3]]);
        let text = bytes(data, number(0), number(4))?;
        total = total.saturating_add(number(4));
        if descriptor == STANDARD_ERROR {
            host.print(text);
        }
    }
    put(caller, written, &total.to_le_bytes())
}
