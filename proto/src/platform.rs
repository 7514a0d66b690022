//! Whether to use what only Linux has. Other systems are for development, and get portable fallbacks.

use std::sync::LazyLock;

/// Set to 1, it makes a process on Linux use the fallbacks, so that tests can run them.
const PORTABLE_VARIABLE: &str = "ARQON_TEST_PORTABLE";

/// Whether io_uring, direct I/O, `/proc` and the other interfaces of Linux may be used.
#[must_use]
pub fn is_linux() -> bool {
    static IS_LINUX: LazyLock<bool> =
        LazyLock::new(|| cfg!(target_os = "linux") && std::env::var_os(PORTABLE_VARIABLE).is_none_or(|it| it != "1"));
    *IS_LINUX
}
