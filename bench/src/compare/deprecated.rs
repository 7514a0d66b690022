//! Maps the command, options and cases of release 0.3.0 to their successors.

use std::{ffi::OsString, path::PathBuf, time::Duration};

use arqon_jepsen::parse_time;
use clap::Parser;

use super::Comparison;

/// Removed cases, each with the one that now measures its path.
const CASES: [(&str, &str); 3] = [
    ("publish-to-consume-r3-1024", "load-25"),
    ("queue-r3-1024", "submit-and-await-r3-128"),
    ("fetch-r1-1024", "publish-r1-1024"),
];

/// The successor of the removed case whose name contains `part`.
pub(super) fn successor_of(part: &str) -> Option<&'static str> {
    let (removed, successor) = CASES.iter().find(|(removed, _)| removed.contains(part))?;
    eprintln!("warning: the case {removed} is deprecated; running {successor} instead");
    Some(successor)
}

/// Options for what each case now sets itself.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct LoadArgs {
    #[arg(long, hide = true, value_parser = parse_time)]
    linger: Option<Duration>,
    #[arg(long, hide = true)]
    rate: Option<u32>,
}

impl LoadArgs {
    pub(super) fn warning(&self) -> Option<String> {
        let is_given = self.linger.is_some() || self.rate.is_some();
        is_given.then(|| "--linger and --rate have no effect here; `arqon-bench self` has both".to_owned())
    }
}

/// Arguments of `rounds`, which compared ways to fsync many files.
#[derive(Clone, Debug, clap::Args)]
pub struct RoundsArgs {
    /// Logs written at once; rounded up to a case with 1, 100 or 1,000 partitions
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1,100,1000")]
    files: Vec<usize>,
    #[arg(long, hide = true, value_delimiter = ',')]
    sizes: Vec<usize>,
    #[arg(long, hide = true, value_delimiter = ',')]
    ways: Vec<String>,
    /// Duration of each measurement; rounded up to whole seconds
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_time)]
    time: Duration,
    /// Data directory on the disk to measure; created if missing [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Parser)]
struct Successor {
    #[command(subcommand)]
    comparison: Comparison,
}

impl RoundsArgs {
    /// The closest comparison of the two I/O backends.
    pub fn successor(self) -> Comparison {
        let case = |count: &usize| match count {
            ..=1 => "one-at-a-time-r3-1024",
            2..=100 => "single-entries-p100",
            _ => "keyed-p1000-w8192",
        };
        let cases: Vec<_> = self.files.iter().map(case).collect();
        let seconds = self.time.as_secs_f64().ceil();
        let command = format!("arqon-bench backends --quick --time {seconds}s --cases {}", cases.join(","));
        eprintln!("warning: `rounds` is deprecated; running `{command}` instead");
        if !self.sizes.is_empty() || !self.ways.is_empty() {
            eprintln!("warning: --sizes and --ways have no effect; both backends write 1 KiB messages");
        }
        let mut words: Vec<_> = command.split(' ').map(OsString::from).collect();
        words.extend(self.json.then(|| "--json".into()));
        words.extend(self.dir.map(|dir| OsString::from_iter(["--dir=".as_ref(), dir.as_os_str()])));
        Successor::parse_from(words).comparison
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Arguments, Command, compare::cases};

    fn names(parts: &[String]) -> Vec<&'static str> {
        cases::chosen(parts).unwrap().iter().map(|case| case.name).collect()
    }

    #[test]
    fn rounds_compares_the_backends() {
        let line = "arqon-bench rounds --files 1,10,1000 --sizes 4096 --ways uring --time 500ms --dir data --json";
        let Command::Rounds(rounds) = Arguments::try_parse_from(line.split(' ')).unwrap().command else { panic!() };
        let Comparison::Backends(run) = rounds.successor() else { panic!() };
        assert_eq!(names(&run.cases), ["one-at-a-time-r3-1024", "keyed-p1000-w8192", "single-entries-p100"]);
        assert_eq!((run.time, run.dir, run.json), (1, Some("data".into()), true));
    }

    #[test]
    fn the_options_and_cases_of_0_3_0_are_accepted() {
        let line = "arqon-bench nats --nats-only --linger 2ms --rate 100 --seed 3 --cases queue,fetch";
        let Comparison::Nats(peers) = Successor::try_parse_from(line.split(' ')).unwrap().comparison else { panic!() };
        assert_eq!(peers.sides, ["nats"]);
        assert_eq!(names(&peers.run.cases), ["submit-and-await-r3-128", "publish-r1-1024"]);
        assert!(peers.run.deprecated.warning().is_some());
    }
}
