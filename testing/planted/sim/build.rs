//! Exports the simulation's `getrandom` for crates that look it up with `dlsym`, as `testing/sim/build.rs` does.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg-bins=-Wl,--export-dynamic-symbol=getrandom");
}
