//! SVG plots of write latency, write rate and memory use, with the fault windows shaded.
//!
//! The plots are self-contained and follow the viewer's light or dark colour scheme.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
};

use super::escaped;
use crate::{
    check::is_fault,
    history::{History, Outcome},
};

/// Size of a plot and of its margins, in pixels.
const WIDTH: f64 = 960.0;
const HEIGHT: f64 = 320.0;
const LEFT: f64 = 64.0;
const RIGHT: f64 = 16.0;
const TOP: f64 = 36.0;
const BOTTOM: f64 = 36.0;
/// Size of a point, in pixels. Writes that fall on the same point are drawn once.
const POINT: f64 = 2.0;
/// Number of time buckets for quantiles and rates.
const BUCKET_COUNT: usize = 120;
/// The latency axis is logarithmic, from 0.1 ms to 100 s.
const LATENCY_MS_MIN: f64 = 0.1;
const LATENCY_DECADES: f64 = 6.0;
/// Colours for kinds of faults.
const FAULT_COLOURS: [&str; 8] =
    ["#d9480f", "#1971c2", "#2f9e44", "#9c36b5", "#e8590c", "#0c8599", "#e03131", "#5f3dc4"];

/// The start time and outcome of one write.
#[derive(Clone, Copy)]
struct Sample {
    begin: f64,
    end: Ending,
}

#[derive(Clone, Copy, PartialEq)]
enum Ending {
    /// Acknowledged after this many ms.
    Ok(f64),
    Refused,
    Unknown,
}

fn samples(history: &History) -> Vec<Sample> {
    let appends = history.keys.values().flat_map(|key| &key.appends).map(|append| (append.invoked, append.outcome));
    let changes = history.topics.values().flat_map(|topic| &topic.changes);
    let changes = changes.map(|change| (change.invoked, change.outcome));
    let sample = |(invoked, outcome): (u64, Outcome)| {
        let end = match outcome {
            Outcome::Ok { time, .. } => Ending::Ok((time.saturating_sub(invoked)) as f64 / 1e6),
            Outcome::Fail => Ending::Refused,
            Outcome::Unknown => Ending::Unknown,
        };
        Sample { begin: invoked as f64 / 1e9, end }
    };
    appends.chain(changes).map(sample).collect()
}

/// One plot under construction.
struct Drawing {
    out: String,
    seconds: f64,
}

impl Drawing {
    fn new(title: &str, history: &History) -> Self {
        let mut drawing = Self { out: String::new(), seconds: (history.end as f64 / 1e9).max(0.001) };
        let _ = write!(
            drawing.out,
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" \
             font-family=\"system-ui, sans-serif\" font-size=\"11\"><title>{title}</title><style>\
             .ink{{fill:#222}}.grid{{stroke:#ddd}}.ok{{stroke:#4dabf7}}.p50{{stroke:#1864ab}}.p99{{stroke:#862e9c}}\
             .max{{stroke:#868e96}}.bad{{stroke:#e03131}}.paper{{fill:#fff}}\
             @media(prefers-color-scheme:dark){{.ink{{fill:#ddd}}.grid{{stroke:#444}}.ok{{stroke:#339af0}}\
             .p50{{stroke:#a5d8ff}}.p99{{stroke:#e599f7}}.max{{stroke:#adb5bd}}.bad{{stroke:#ff8787}}.paper{{fill:#1a1b1e}}}}\
             </style><rect class=\"paper\" width=\"{WIDTH}\" height=\"{HEIGHT}\"/>\
             <text class=\"ink\" x=\"{LEFT}\" y=\"14\" font-weight=\"600\">{title}</text>"
        );
        drawing.faults(history);
        drawing.time_axis();
        drawing
    }

    fn x(&self, seconds: f64) -> f64 {
        LEFT + (seconds / self.seconds).clamp(0.0, 1.0) * (WIDTH - LEFT - RIGHT)
    }

    /// Converts a fraction of the axis, from 0 at the bottom to 1 at the top, to a pixel position.
    fn y(share: f64) -> f64 {
        HEIGHT - BOTTOM - share.clamp(0.0, 1.0) * (HEIGHT - TOP - BOTTOM)
    }

    fn text(&mut self, x: f64, y: f64, anchor: &str, text: &str) {
        let text = escaped(text);
        let _ =
            write!(self.out, "<text class=\"ink\" x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{text}</text>");
    }

    fn grid(&mut self, from: (f64, f64), to: (f64, f64)) {
        let (x1, y1) = from;
        let (x2, y2) = to;
        let _ = write!(self.out, "<line class=\"grid\" x1=\"{x1:.1}\" y1=\"{y1:.1}\" x2=\"{x2:.1}\" y2=\"{y2:.1}\"/>");
    }

    fn faults(&mut self, history: &History) {
        let heal = history.faults.iter().filter(|fault| fault.f == "heal").map(|fault| fault.time).next_back();
        let kinds: BTreeSet<&str> =
            history.faults.iter().filter(|fault| is_fault(&fault.f)).map(|fault| fault.f.as_str()).collect();
        let colours: BTreeMap<&str, &str> = kinds.into_iter().zip(FAULT_COLOURS.into_iter().cycle()).collect();
        for fault in history.faults.iter().filter(|fault| is_fault(&fault.f)) {
            let until = fault.ended.or(heal.filter(|heal| *heal >= fault.time)).unwrap_or(history.end);
            let from = self.x(fault.time as f64 / 1e9);
            let to = self.x(until as f64 / 1e9);
            let top = Self::y(1.0);
            let bottom = Self::y(0.0);
            let colour = colours[fault.f.as_str()];
            let node = fault.node.filter(|node| *node != 0).map_or(String::new(), |node| format!(" node {node}"));
            let _ = write!(
                self.out,
                "<rect x=\"{from:.1}\" y=\"{top:.1}\" width=\"{:.1}\" height=\"{:.1}\" fill=\"{colour}\" \
                 fill-opacity=\"0.16\"><title>{}{node}, {:.3} s to {:.3} s</title></rect>",
                (to - from).max(1.0),
                bottom - top,
                escaped(&fault.f),
                fault.time as f64 / 1e9,
                until as f64 / 1e9
            );
        }
        let mut x = LEFT;
        for (name, colour) in colours {
            let _ = write!(
                self.out,
                "<rect x=\"{x:.1}\" y=\"20\" width=\"10\" height=\"10\" fill=\"{colour}\" fill-opacity=\"0.5\"/>"
            );
            self.text(x + 14.0, 29.0, "start", name);
            x += 26.0 + name.len() as f64 * 6.5;
        }
    }

    fn time_axis(&mut self) {
        let step = nice_step(self.seconds / 8.0);
        let mut at = 0.0;
        while at <= self.seconds {
            let x = self.x(at);
            self.grid((x, Self::y(0.0)), (x, Self::y(1.0)));
            self.text(x, HEIGHT - BOTTOM + 14.0, "middle", &format!("{at} s"));
            at += step;
        }
    }

    /// Draws a y axis from 0 to at least `most`, and returns its maximum.
    fn height_axis(&mut self, most: f64) -> f64 {
        let step = nice_step(most / 4.0);
        let top = (most / step).ceil() * step;
        let mut at = 0.0;
        while at <= top {
            let y = Self::y(at / top);
            self.grid((LEFT, y), (WIDTH - RIGHT, y));
            self.text(LEFT - 6.0, y + 4.0, "end", &format!("{at}"));
            at += step;
        }
        top
    }

    /// Draws a line through points given as seconds and a height from 0 to 1.
    fn line(&mut self, class: &str, points: &[(f64, f64)]) {
        if points.is_empty() {
            return;
        }
        let points: Vec<String> =
            points.iter().map(|(at, share)| format!("{:.1},{:.1}", self.x(*at), Self::y(*share))).collect();
        let points = points.join(" ");
        let _ =
            write!(self.out, "<polyline class=\"{class}\" fill=\"none\" stroke-width=\"1.5\" points=\"{points}\"/>");
    }

    fn key(&mut self, index: usize, class: &str, text: &str) {
        let x = WIDTH - RIGHT - 110.0 * (4 - index) as f64;
        let _ = write!(
            self.out,
            "<line class=\"{class}\" x1=\"{x:.1}\" y1=\"{y:.1}\" x2=\"{to:.1}\" y2=\"{y:.1}\" stroke-width=\"3\"/>",
            y = HEIGHT - 8.0,
            to = x + 14.0
        );
        self.text(x + 18.0, HEIGHT - 4.0, "start", text);
    }

    fn done(mut self) -> String {
        self.out.push_str("</svg>\n");
        self.out
    }
}

/// The smallest step of 1, 2 or 5 times a power of ten that is at least `least`.
fn nice_step(least: f64) -> f64 {
    let power = 10f64.powf(least.max(0.1).log10().floor());
    [1.0, 2.0, 5.0, 10.0].into_iter().map(|factor| factor * power).find(|step| *step >= least).unwrap_or(10.0 * power)
}

/// Height of a latency on its axis.
fn latency_share(ms: f64) -> f64 {
    (ms.max(LATENCY_MS_MIN) / LATENCY_MS_MIN).log10() / LATENCY_DECADES
}

/// Plots every write at its start time, with the median, 99th percentile and maximum over time. Unacknowledged writes
/// are drawn at the top edge.
pub(super) fn latency(history: &History) -> String {
    let samples = samples(history);
    let mut drawing = Drawing::new("Latency of writes", history);
    for decade in 0..=LATENCY_DECADES as i32 {
        let ms = LATENCY_MS_MIN * 10f64.powi(decade);
        let y = Drawing::y(latency_share(ms));
        drawing.grid((LEFT, y), (WIDTH - RIGHT, y));
        let label = if ms >= 1_000.0 { format!("{} s", ms / 1_000.0) } else { format!("{ms} ms") };
        drawing.text(LEFT - 6.0, y + 4.0, "end", &label);
    }
    for (class, wanted) in [("ok", true), ("bad", false)] {
        let mut points: BTreeSet<(i64, i64)> = BTreeSet::new();
        for sample in samples.iter().filter(|sample| matches!(sample.end, Ending::Ok(_)) == wanted) {
            let share = match sample.end {
                Ending::Ok(ms) => latency_share(ms),
                Ending::Refused | Ending::Unknown => 1.0,
            };
            let x = drawing.x(sample.begin);
            let y = Drawing::y(share);
            points.insert(((x / POINT).round() as i64, (y / POINT).round() as i64));
        }
        let mut path = String::new();
        for (x, y) in points {
            let _ = write!(path, "M{} {}h{POINT}", x as f64 * POINT, y as f64 * POINT);
        }
        let _ = write!(
            drawing.out,
            "<path class=\"{class}\" stroke-width=\"{POINT}\" stroke-opacity=\"0.6\" d=\"{path}\"/>"
        );
    }
    let width = drawing.seconds / BUCKET_COUNT as f64;
    let mut buckets: Vec<Vec<f64>> = vec![Vec::new(); BUCKET_COUNT];
    for sample in &samples {
        if let Ending::Ok(ms) = sample.end {
            buckets[((sample.begin / width) as usize).min(BUCKET_COUNT - 1)].push(ms);
        }
    }
    for bucket in &mut buckets {
        bucket.sort_by(f64::total_cmp);
    }
    for (index, (class, quantile, text)) in
        [("max", 1.0, "longest"), ("p99", 0.99, "99th percentile"), ("p50", 0.5, "median")].into_iter().enumerate()
    {
        let bucket_point = |(at, bucket): (usize, &Vec<f64>)| {
            let rank = ((bucket.len() as f64 * quantile) as usize).min(bucket.len().checked_sub(1)?);
            Some(((at as f64 + 0.5) * width, latency_share(bucket[rank])))
        };
        let points: Vec<_> = buckets.iter().enumerate().filter_map(bucket_point).collect();
        drawing.line(class, &points);
        drawing.key(index, class, text);
    }
    drawing.key(3, "bad", "failed/unknown");
    drawing.done()
}

/// Plots acknowledged writes per second, and failed or unknown ones.
pub(super) fn rate(history: &History) -> String {
    let mut drawing = Drawing::new("Writes per second", history);
    let width = (drawing.seconds / BUCKET_COUNT as f64).max(0.1);
    let count = ((drawing.seconds / width).ceil() as usize).max(1);
    let mut acked = vec![0.0; count];
    let mut other = vec![0.0; count];
    for sample in samples(history) {
        let (at, counts) = match sample.end {
            Ending::Ok(ms) => (sample.begin + ms / 1_000.0, &mut acked),
            Ending::Refused | Ending::Unknown => (sample.begin, &mut other),
        };
        counts[((at / width) as usize).min(count - 1)] += 1.0 / width;
    }
    let top = drawing.height_axis(acked.iter().chain(&other).copied().fold(1.0, f64::max));
    for (index, (class, counts, text)) in
        [("ok", &acked, "acknowledged"), ("bad", &other, "failed/unknown")].into_iter().enumerate()
    {
        let points: Vec<_> =
            counts.iter().enumerate().map(|(at, rate)| ((at as f64 + 0.5) * width, rate / top)).collect();
        drawing.line(class, &points);
        drawing.key(index + 2, class, text);
    }
    drawing.done()
}

/// Plots the maximum and median memory use of the nodes.
pub(super) fn memory(history: &History) -> String {
    let mut drawing = Drawing::new("Memory per node in MiB, excluding mapped files", history);
    let width = drawing.seconds / BUCKET_COUNT as f64;
    let mut buckets: Vec<Vec<f64>> = vec![Vec::new(); BUCKET_COUNT];
    for sample in &history.memory {
        let at = sample.time as f64 / 1e9 / width;
        buckets[(at as usize).min(BUCKET_COUNT - 1)].push(sample.bytes as f64 / f64::from(1 << 20));
    }
    for bucket in &mut buckets {
        bucket.sort_by(f64::total_cmp);
    }
    let top = drawing.height_axis(buckets.iter().flatten().copied().fold(1.0, f64::max));
    for (index, (class, text)) in [("max", "most"), ("p50", "median")].into_iter().enumerate() {
        let bucket_point = |(at, bucket): (usize, &Vec<f64>)| {
            let rank = if class == "max" { bucket.len().checked_sub(1)? } else { bucket.len() / 2 };
            Some(((at as f64 + 0.5) * width, bucket.get(rank)? / top))
        };
        let points: Vec<_> = buckets.iter().enumerate().filter_map(bucket_point).collect();
        drawing.line(class, &points);
        drawing.key(index + 2, class, text);
    }
    drawing.done()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_round_and_large_enough() {
        for (least, step) in [(0.3, 0.5), (1.0, 1.0), (1.1, 2.0), (7.0, 10.0), (240.0, 500.0)] {
            assert!((nice_step(least) - step).abs() < 1e-9, "{least}: {}", nice_step(least));
        }
    }

    #[test]
    fn latency_axis_is_logarithmic() {
        assert!(latency_share(0.01).abs() < 1e-9);
        assert!((latency_share(100.0) - 0.5).abs() < 1e-9);
        assert!((latency_share(100_000.0) - 1.0).abs() < 1e-9);
    }
}
