//! An exclusive queue: pulses never overlap, fire at most once, stay within the budget and obey stops, and a rig that
//! is reported silent is off.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use crate::{
    Event, Fact, Outcome, PulseEnd, Usage,
    history::{History, restore_window_ns},
};

/// One use of the rig. Its interval is empty if its end is not in the history.
struct Pulse<'a> {
    client: u64,
    job: u64,
    lease: &'a str,
    repeatable: bool,
    /// When the gateway asked to fire.
    asked_ns: u64,
    start_ns: u64,
    end_ns: u64,
    /// When its output went off. Each pulse has its own, so the end of a later pulse does not switch it off.
    off_ns: u64,
}

impl Pulse<'_> {
    fn overlaps(&self, start_ns: u64, end_ns: u64) -> bool {
        self.start_ns.max(start_ns) < self.end_ns.min(end_ns)
    }

    fn violates(&self, rule: &'static str, what: &str) -> Violation {
        let Self { client, job, lease, start_ns, end_ns, .. } = self;
        violation(rule, format!("client {client} fired job {job} ({lease}) from {start_ns} to {end_ns} ns, {what}"))
    }
}

fn violation(rule: &'static str, what: String) -> Violation {
    Violation { offset: None, ..Violation::new(rule, (0, 0), what) }
}

/// Returns the pulses in the order of their starts.
fn pulses(events: &[Event]) -> Vec<Pulse<'_>> {
    let mut pulses = Vec::<Pulse<'_>>::new();
    let mut asked = BTreeMap::new();
    for Event { at_ns, client, fact, .. } in events {
        let at_ns = *at_ns;
        let client = *client;
        match fact {
            Fact::Fires { job, lease, repeatable } => drop(asked.insert(client, (*job, lease, *repeatable, at_ns))),
            Fact::PulseStarts => {
                let Some((job, lease, repeatable, asked_ns)) = asked.remove(&client) else { continue };
                let start_ns = at_ns;
                let end_ns = at_ns;
                let off_ns = u64::MAX;
                pulses.push(Pulse { client, job, lease, repeatable, asked_ns, start_ns, end_ns, off_ns });
            }
            Fact::PulseEnds { microseconds, end } => {
                let Some(pulse) = pulses.iter_mut().rfind(|pulse| pulse.client == client) else { continue };
                pulse.end_ns = pulse.start_ns + microseconds * 1_000;
                if matches!(end, PulseEnd::Completed | PulseEnd::Interrupted) {
                    pulse.off_ns = pulse.end_ns;
                }
            }
            Fact::HookSilences | Fact::AdminSilences => {
                pulses.iter_mut().for_each(|pulse| pulse.off_ns = pulse.off_ns.min(at_ns));
            }
            _ => {}
        }
    }
    pulses
}

/// Counts the pulses that were interrupted or orphaned. Without any, a history says little about an exclusive queue.
#[must_use]
pub fn cut_pulse_count(events: &[Event]) -> u64 {
    let is_cut = |event: &&Event| matches!(event.fact, Fact::PulseEnds { end, .. } if end != PulseEnd::Completed);
    events.iter().filter(is_cut).count() as u64
}

/// For each emergency stop that met a pulse, the milliseconds from its request until the rig was off for good.
#[must_use]
pub fn stop_delays_ms(events: &[Event]) -> Vec<u64> {
    let pulses = pulses(events);
    let delay_ms = |(index, stop): (usize, &Event)| {
        let met = pulses.iter().filter(|pulse| pulse.overlaps(stop.at_ns, lifted_ns(&events[index..])));
        met.map(|pulse| (pulse.end_ns - stop.at_ns) / 1_000_000).max()
    };
    events.iter().enumerate().filter(|(_, event)| event.fact == Fact::StopsNow).filter_map(delay_ms).collect()
}

/// When a client first asks to lift the stop.
fn lifted_ns(since_stop: &[Event]) -> u64 {
    since_stop.iter().find(|event| event.fact == Fact::Resumes).map_or(u64::MAX, |resumes| resumes.at_ns)
}

pub(super) fn check(history: &History<'_>) -> Vec<Violation> {
    let events = history.events;
    let pulses = pulses(history.events);
    [
        overlaps(&pulses),
        fired_twice(events, &pulses),
        unknown_effects(history),
        budget(events),
        stops(events, &pulses),
        silence(events, &pulses),
        hooks(events, &pulses),
    ]
    .concat()
}

fn overlaps(pulses: &[Pulse<'_>]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut latest = None::<&Pulse<'_>>;
    for pulse in pulses {
        if let Some(other) = latest.filter(|other| pulse.overlaps(other.start_ns, other.end_ns)) {
            let what = format!("while client {} fired job {} until {} ns", other.client, other.job, other.end_ns);
            violations.push(pulse.violates("pulses-overlap", &what));
        }
        latest = latest.filter(|other| other.end_ns > pulse.end_ns).or(Some(pulse));
    }
    violations
}

fn fired_twice(events: &[Event], pulses: &[Pulse<'_>]) -> Vec<Violation> {
    let restored_ns = restore_window_ns(events).unwrap_or_default().end;
    let mut leases = BTreeMap::new();
    let once_only = pulses.iter().filter(|pulse| !pulse.repeatable);
    let again = once_only.filter_map(|pulse| {
        let lease = (pulse.lease, pulse.start_ns < restored_ns);
        let first = *leases.entry(pulse.job).or_insert(lease);
        let what = format!("although it is not repeatable and had fired before ({})", first.0);
        (first != lease).then(|| pulse.violates("fired-twice", &what))
    });
    again.collect()
}

/// A request to fire is enough for `EFFECT_UNKNOWN`, because its response or the report may have been lost.
fn unknown_effects(history: &History<'_>) -> Vec<Violation> {
    let asked = |event: &Event| match event.fact {
        Fact::Fires { job, repeatable: false, .. } => Some(job),
        _ => None,
    };
    let asked: BTreeSet<u64> = history.events.iter().filter_map(asked).collect();
    let unknown = history.jobs.iter().filter(|(_, job)| job.live().any(|result| result.end == Outcome::EffectUnknown));
    // A restore ends every open job that way.
    let restored_ns = restore_window_ns(history.events).unwrap_or_default().end;
    let unknown = unknown.filter(|(_, job)| job.written_ns.0 >= restored_ns);
    let unfired = unknown.filter(|(_, job)| job.value.is_none_or(|value| !asked.contains(&value)));
    let what = "the job ended with EFFECT_UNKNOWN, but it is repeatable or no gateway asked to fire it";
    unfired.map(|(job_ref, _)| Violation::new("unknown-but-unfired", *job_ref, what)).collect()
}

/// The budget only grows, so a pulse must fit the last one that was requested before it started.
fn budget(events: &[Event]) -> Vec<Violation> {
    let exceeds = |used: Usage, limit: Usage| used.runs > limit.runs || used.microjoules > limit.microjoules;
    let mut violations = Vec::new();
    let mut limit = None;
    let mut limits_at_start = BTreeMap::new();
    let mut used = Usage::default();
    let mut used_at_close = Usage::default();
    let mut is_read = false;
    let backup_ns = restore_window_ns(events).unwrap_or_default().start;
    let mut used_at_backup = Usage::default();
    for Event { at_ns, client, fact, .. } in events {
        match *fact {
            Fact::Budgets { limit: requested } => limit = Some(requested),
            Fact::PulseStarts => drop(limits_at_start.insert(client, limit)),
            Fact::PulseEnds { microseconds, .. } => {
                used = Usage { runs: used.runs + 1, microjoules: used.microjoules + microseconds };
                if *at_ns < backup_ns {
                    used_at_backup = used;
                }
                if let Some(limit) = limits_at_start.remove(client).flatten().filter(|limit| exceeds(used, *limit)) {
                    let what = format!("at {at_ns} ns the rig had used {used:?}, and the budget was {limit:?}");
                    violations.push(violation("budget-exceeded", what));
                }
            }
            Fact::Restored { .. } => used = used_at_backup,
            Fact::Closed => used_at_close = used,
            Fact::Spent { spent } => {
                is_read = true;
                let what = format!("the rig has used {used_at_close:?}, but the queue reports {spent:?}");
                violations.extend(exceeds(used_at_close, spent).then(|| violation("spending-lost", what)));
            }
            _ => {}
        }
    }
    let is_unread = limit.is_some() && !is_read;
    violations.extend(is_unread.then(|| violation("no-convergence", "the final read of the budget timed out".into())));
    violations
}

/// A pulse that was requested before a stop may run, unless its gateway has confirmed that it is silent.
fn stops(events: &[Event], pulses: &[Pulse<'_>]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (index, event) in events.iter().enumerate() {
        let Fact::Stopped { silent } = &event.fact else { continue };
        let since = event.at_ns;
        let until = lifted_ns(&events[index..]);
        let is_forbidden = |pulse: &&Pulse<'_>| {
            pulse.overlaps(since, until) && (pulse.asked_ns > since || silent.contains(&pulse.client))
        };
        let what = format!("during a stop from {since} to {until} ns, confirmed by {silent:?}");
        violations.extend(pulses.iter().filter(is_forbidden).map(|pulse| pulse.violates("fired-while-stopped", &what)));
    }
    violations
}

/// Every output is off from a report of silence until the stop is lifted.
fn silence(events: &[Event], pulses: &[Pulse<'_>]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (index, report) in events.iter().enumerate().filter(|(_, event)| event.fact == Fact::ReportedSilent) {
        let since = report.at_ns;
        let until = lifted_ns(&events[index..]);
        let on = pulses.iter().filter(|pulse| pulse.start_ns.max(since) < pulse.off_ns.min(until));
        let what = format!("and its output was on after a stop had reported silence at {since} ns");
        violations.extend(on.map(|pulse| pulse.violates("silent-but-on", &what)));
    }
    violations
}

/// Whether `client` has left its last pulse open, and an emergency stop has followed that pulse's start. If it is then cut
/// off, it cannot hear of the resume, and may run its hook without the rig (ADR 43).
fn may_force_silence(earlier: &[Event], client: u64) -> bool {
    let mut since = earlier.iter().rev().take_while(|event| event.client != client || event.fact != Fact::PulseStarts);
    let is_left_open = |event: &Event| {
        event.client == client && matches!(event.fact, Fact::PulseEnds { end: PulseEnd::Disconnected, .. })
    };
    since.clone().any(is_left_open) && since.any(|event| event.fact == Fact::StopsNow)
}

fn hooks(events: &[Event], pulses: &[Pulse<'_>]) -> Vec<Violation> {
    let disturbed = |(index, hook): (usize, &Event)| {
        let mut others = pulses.iter().filter(|pulse| pulse.client != hook.client);
        let pulse = others.find(|pulse| pulse.start_ns < hook.at_ns && hook.at_ns < pulse.end_ns)?;
        let what = format!("and client {} ran its hook at {} ns", hook.client, hook.at_ns);
        (!may_force_silence(&events[..index], hook.client)).then(|| pulse.violates("hook-without-rig", &what))
    };
    events.iter().enumerate().filter(|(_, event)| event.fact == Fact::HookSilences).filter_map(disturbed).collect()
}

#[cfg(test)]
mod tests {
    use super::{super::tests::*, *};
    use crate::JobOptions;

    const NONE: [&str; 0] = [];

    /// Gateway `client` fires `job` during these seconds, under a lease of its own. Job 7 is repeatable.
    fn fired(seconds: std::ops::Range<u64>, client: u64, job: u64) -> Vec<Event> {
        let microseconds = (seconds.end - seconds.start) * 1_000_000;
        vec![
            at(seconds.start, client, Fact::Fires { job, lease: client.to_string(), repeatable: job == 7 }),
            at(seconds.start, client, Fact::PulseStarts),
            at(seconds.end, client, Fact::PulseEnds { microseconds, end: PulseEnd::Completed }),
        ]
    }

    fn usage(runs: u64, joules: u64) -> Usage {
        Usage { runs, microjoules: joules * 1_000_000 }
    }

    #[test]
    fn pulses_do_not_overlap() {
        let with = |seconds| violations([fired(1..5, 1, 1), fired(2..2, 2, 2), fired(seconds, 3, 3)].concat());
        assert_eq!(with(5..6), NONE);
        assert_eq!([with(4..6), with(3..4), with(0..2)], [["pulses-overlap"]; 3]);
    }

    #[test]
    fn only_a_repeatable_job_fires_under_two_leases() {
        let with = |client, job| violations([fired(1..2, 1, job), fired(3..4, client, job)].concat());
        assert_eq!([with(1, 1), with(2, 7)], [NONE; 2]);
        assert_eq!(with(2, 1), ["fired-twice"]);
    }

    #[test]
    fn an_unknown_effect_needs_a_request_to_fire() {
        let with = |job, repeatable| {
            let rest =
                [at(2, 1, Fact::Fires { job, lease: "1".into(), repeatable }), result(0, Outcome::EffectUnknown)];
            violations(published(1, 0, JobOptions::default()).into_iter().chain(rest))
        };
        assert_eq!(with(100, false), NONE);
        assert_eq!([with(100, true), with(101, false)], [["unknown-but-unfired"]; 2]);
    }

    /// Two pulses use 5 J, and the budget is changed at `second`.
    fn budgeted(second: u64, limit: Usage, spent: Option<Usage>) -> Vec<&'static str> {
        let mut events = vec![at(0, 9, Fact::Budgets { limit: usage(1, 2) }), at(second, 9, Fact::Budgets { limit })];
        events.extend(spent.map(|spent| at(1_000, 9, Fact::Spent { spent })));
        violations([events, fired(1..3, 1, 1), fired(5..8, 2, 2)].concat())
    }

    #[test]
    fn usage_stays_within_the_budget() {
        let with = |second, limit| budgeted(second, limit, Some(usage(2, 5)));
        assert_eq!(with(4, usage(2, 5)), NONE);
        assert_eq!([with(4, usage(1, 5)), with(4, usage(2, 4)), with(6, usage(2, 5))], [["budget-exceeded"]; 3]);
    }

    #[test]
    fn all_usage_counts_as_spent() {
        let with = |spent| budgeted(4, usage(9, 9), spent);
        assert_eq!(with(Some(usage(3, 6))), NONE);
        assert_eq!([with(Some(usage(1, 5))), with(Some(usage(2, 4)))], [["spending-lost"]; 2]);
        assert_eq!(with(None), ["no-convergence"]);
    }

    #[test]
    fn stopped_gateways_do_not_fire() {
        let with = |seconds, client| {
            let stop = vec![at(4, 9, Fact::Stopped { silent: vec![1] }), at(8, 9, Fact::Resumes)];
            violations([stop, fired(seconds, client, 1)].concat())
        };
        assert_eq!([with(2..4, 1), with(8..9, 1), with(3..6, 2)], [NONE; 3]);
        assert_eq!([with(3..6, 1), with(5..6, 2)], [["fired-while-stopped"]; 2]);
    }

    #[test]
    fn no_pulse_runs_between_reported_silence_and_the_resume() {
        let stop = vec![at(4, 9, Fact::ReportedSilent), at(8, 9, Fact::Resumes)];
        let with = |seconds| violations([stop.clone(), fired(seconds, 1, 1)].concat());
        assert_eq!([with(2..4), with(8..9)], [NONE; 2]);
        assert_eq!([with(3..5), with(6..7)], [["silent-but-on"]; 2]);
    }

    #[test]
    fn an_output_stays_on_until_a_hook_or_the_administrator_switches_it_off() {
        for end in [PulseEnd::Orphaned, PulseEnd::Disconnected] {
            let mut left_on = fired(1..2, 1, 1);
            left_on[2].fact = Fact::PulseEnds { microseconds: 1_000_000, end };
            let with = |events| violations([left_on.clone(), events, vec![at(5, 9, Fact::ReportedSilent)]].concat());
            let hook = |second| with(vec![at(second, 2, Fact::HookSilences)]);
            assert_eq!([hook(3), with(vec![at(3, 9, Fact::AdminSilences)])], [NONE; 2]);
            assert_eq!([hook(0), hook(6), with(fired(3..4, 2, 2))], [["silent-but-on"]; 3]);
        }
    }

    #[test]
    fn a_hook_does_not_run_during_another_gateways_pulse() {
        let with =
            |second, client| violations([fired(1..3, 1, 1), vec![at(second, client, Fact::HookSilences)]].concat());
        assert_eq!([with(2, 1), with(4, 2)], [NONE; 2]);
        assert_eq!(with(2, 2), ["hook-without-rig"]);
    }

    #[test]
    fn interrupted_and_orphaned_pulses_are_counted() {
        let ends = [PulseEnd::Completed, PulseEnd::Interrupted, PulseEnd::Orphaned];
        assert_eq!(cut_pulse_count(&ends.map(|end| at(1, 1, Fact::PulseEnds { microseconds: 1, end }))), 2);
    }
}
