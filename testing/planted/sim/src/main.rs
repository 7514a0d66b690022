//! `arqon-sim` with a deliberate bug in every node, selected by `ARQON_PLANTED`. `arqon-jepsen controls` runs it to
//! check that the simulation detects the bug.

use std::process::ExitCode;

fn main() -> ExitCode {
    arqon_sim::main()
}
