//! `arqon-sim`: runs the simulation.

use std::process::ExitCode;

#[cfg(feature = "planted")]
compile_error!("`arqon-sim` is never built with planted bugs: build testing/planted/sim instead");

// The feature must not be enabled through a dependency either.
const _: () = assert!(cfg!(feature = "planted") || !arqon_proto::planted::IS_PLANTED);

fn main() -> ExitCode {
    arqon_sim::main()
}
