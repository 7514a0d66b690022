//! Extracts what a fault hit from the start of its detail: the type of the corrupted file, or the crash point.
//!
//! | fault | start of the detail | part |
//! |---|---|---|
//! | `bit-flip`, `file-damage` | `logs/4-15/checkpoint-newest-0018-0007: ` | `checkpoint` |
//! | `fail-point` | `vote-named after 2 times` | `vote-named` |

use crate::history::Fault;

/// Faults that corrupt files.
pub(crate) const FILE_FAULTS: [&str; 2] = ["bit-flip", "file-damage"];
/// The fault that stops a node at a crash point.
pub(crate) const CRASH_POINT_FAULT: &str = "fail-point";

/// The file type or crash point that `fault` hit, if its detail names one.
pub(super) fn of(fault: &Fault) -> Option<String> {
    let detail = fault.detail.as_deref()?;
    if fault.f == CRASH_POINT_FAULT {
        return detail.split_whitespace().next().map(str::to_owned);
    }
    let (path, _) = detail.split_once(": ").filter(|_| FILE_FAULTS.contains(&fault.f.as_str()))?;
    Some(file_type(path.rsplit('/').next()?).to_owned())
}

/// Derives the type of a data file from its name.
fn file_type(name: &str) -> &str {
    match name.rsplit_once('.') {
        Some((_, "seg")) => "segment",
        Some((_, "idx")) => "index",
        // As in `checkpoint-newest-0018-0007`, `manifest`, `vote`.
        _ => name.split(['-', '.']).next().unwrap_or(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(f: &str, detail: &str) -> Option<String> {
        of(&Fault { f: f.into(), detail: Some(detail.into()), ..Fault::default() })
    }

    #[test]
    fn file_faults_yield_the_file_type() {
        for (path, wanted) in [
            ("logs/4-15/checkpoint-newest-00000000000000018688-00000000000000000007", "checkpoint"),
            ("logs/4-15/00000000000000002350-00000000000000001038.seg", "segment"),
            ("logs/4-15/00000000000000002350-00000000000000001038.idx", "index"),
            ("logs/1-22/manifest", "manifest"),
            ("logs/1-22/vote", "vote"),
            ("identity", "identity"),
        ] {
            let flipped = part("bit-flip", &format!("{path}: bit 6 of byte 26 of 33 flipped; 1 damaged ranges found"));
            assert_eq!(flipped.as_deref(), Some(wanted), "{path}");
            assert_eq!(part("file-damage", &format!("{path}: deleted")).as_deref(), Some(wanted), "{path}");
        }
        assert_eq!(part("bit-flip", "found no file to corrupt"), None);
    }

    #[test]
    fn crash_points_yield_their_name_and_other_faults_nothing() {
        assert_eq!(part("fail-point", "vote-named after 2 times: reached").as_deref(), Some("vote-named"));
        assert_eq!(part("power-cut-one", "node 1: 4096 bytes lost"), None);
        assert_eq!(of(&Fault { f: "fail-point".into(), ..Fault::default() }), None);
    }
}
