//! `arqon` with a deliberate bug (`ARQON_PLANTED`) or crash point (`ARQON_CRASH_AT`). Only for use as a positive
//! control in `arqon-jepsen controls`.

use std::process::ExitCode;

fn main() -> ExitCode {
    arqon_cli::main()
}
