//! Runs the conformance cases of the CEL specification (github.com/google/cel-spec):
//!
//!     cargo run -p arqon-expressions --example conformance -- PATH-OF-A-CHECKOUT
//!
//! Prints the pass count for each file, every failing case, and the number of skipped cases by reason. Exits with 1 if
//! any case fails.

mod case;
mod values;

use std::{collections::BTreeMap, error::Error, fs, path::Path, process::ExitCode};

use case::{Case, SkipReason};
use prost_reflect::{DescriptorPool, DynamicMessage};

const FILES: [&str; 13] = [
    "basic",
    "comparisons",
    "conversions",
    "fields",
    "fp_math",
    "integer_math",
    "lists",
    "logic",
    "macros",
    "parse",
    "plumbing",
    "string",
    "timestamps",
];
const PROTOS: [&str; 4] = [
    "cel/expr/conformance/test/simple.proto",
    "cel/expr/conformance/proto2/test_all_types.proto",
    "cel/expr/conformance/proto2/test_all_types_extensions.proto",
    "cel/expr/conformance/proto3/test_all_types.proto",
];

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let Some(checkout) = std::env::args_os().nth(1) else {
        return Err("missing argument: the path of a cel-spec checkout".into());
    };
    let checkout = Path::new(&checkout);
    let protos = protox::compile(PROTOS, [checkout.join("proto")])?;
    let pool = DescriptorPool::from_file_descriptor_set(protos)?;
    let file_type = pool.get_message_by_name("cel.expr.conformance.test.SimpleTestFile").ok_or("no SimpleTestFile")?;

    let mut passed = 0;
    let mut failed = 0;
    let mut skipped = BTreeMap::<SkipReason, usize>::new();
    for name in FILES {
        let path = checkout.join("tests/simple/testdata").join(name).with_extension("textproto");
        let file = DynamicMessage::parse_text_format(file_type.clone(), &fs::read_to_string(path)?)?;
        let mut passed_here = 0;
        let mut total = 0;
        for (section, case) in values::messages(&file, "section").flat_map(|section| {
            let name = values::text(&section, "name");
            values::messages(&section, "test").map(move |case| (name.clone(), case)).collect::<Vec<_>>()
        }) {
            let case = match Case::read(&case, &pool) {
                Ok(case) => case,
                Err(reason) => {
                    *skipped.entry(reason).or_default() += 1;
                    continue;
                }
            };
            total += 1;
            match case.run() {
                Ok(()) => passed_here += 1,
                Err(reason) => println!("FAILED {name}/{section}/{}: {:?}: {reason}", case.name, case.source),
            }
        }
        println!("{name:<13} {passed_here:>3} of {total:>3}");
        passed += passed_here;
        failed += total - passed_here;
    }
    println!("{:<13} {passed:>3} of {:>3}", "all", passed + failed);
    for (reason, count) in skipped {
        println!("skipped: {count:>3} that {}", reason.text());
    }
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
