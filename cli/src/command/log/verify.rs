//! `arqon log verify`.

use std::ops::ControlFlow;

use serde_json::json;

use super::{DirArgs, corruptions, finish, log_name, open};
use crate::{Failure, output};

/// Verifies all logs in a data directory.
///
/// # Errors
/// The directory is not a node's data directory, or acknowledged data in it is corrupt.
pub fn verify(args: &DirArgs) -> Result<(), Failure> {
    let (cluster, node, inspection) = open(args)?;
    let mut batches = 0;
    let mut records = 0;
    let mut bytes = 0;
    let mut damage = Vec::new();
    let mut tails = Vec::new();
    for log in &inspection.logs {
        let check = log.check(|_, _| ControlFlow::Continue(()));
        batches += check.batch_count;
        records += check.record_count;
        bytes += check.size;
        damage.extend(corruptions(log, &check));
        let torn = check.faults.iter().filter(|fault| !fault.is_damage);
        tails.extend(torn.map(|fault| format!("{}: {fault}", log_name(log))));
    }
    if args.json {
        output::json(&json!({
            "cluster": cluster, "node": node, "logs": inspection.logs.len(), "batches": batches,
            "records": records, "bytes": bytes, "valid": damage.is_empty(), "damage": damage, "not_counted": tails,
        }))?;
    } else {
        let count = inspection.logs.len();
        output::line(format_args!("{count} logs, {batches} batches, {records} records, {bytes} bytes checked"))?;
        tails.iter().try_for_each(|text| output::line(format_args!("torn tail: {text}")))?;
        damage.iter().try_for_each(|text| output::line(format_args!("corrupt: {text}")))?;
    }
    finish(args, damage.len())
}
