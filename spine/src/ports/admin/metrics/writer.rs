//! Writes metric families whose values are read at scrape time.

use std::{
    fmt,
    ops::RangeInclusive,
    sync::atomic::{AtomicU64, Ordering},
};

use arqon_storage::Histogram;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeGaugeValue, EncodeLabelSet, EncodeMetric, NoLabelSet},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::Unit,
};

/// Limits of the buckets of a histogram, each twice the one before: from 16 us to 67 s.
const BUCKET_POWERS: RangeInclusive<u32> = 4..=26;

/// Writes metrics to the Prometheus encoder.
pub(super) struct MetricWriter<'a>(pub DescriptorEncoder<'a>);

impl MetricWriter<'_> {
    /// A gauge with one series for each label set.
    pub(super) fn gauges<L: EncodeLabelSet, V: EncodeGaugeValue>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (L, V)>,
    ) -> fmt::Result {
        let mut encoder = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        series
            .into_iter()
            .try_for_each(|(labels, value)| ConstGauge::new(value).encode(encoder.encode_family(&labels)?))
    }

    /// A counter with one series for each label set.
    pub(super) fn counters<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (L, u64)>,
    ) -> fmt::Result {
        let mut encoder = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        series
            .into_iter()
            .try_for_each(|(labels, value)| ConstCounter::new(value).encode(encoder.encode_family(&labels)?))
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: &AtomicU64) -> fmt::Result {
        let counter = ConstCounter::new(value.load(Ordering::Relaxed));
        counter.encode(self.0.encode_descriptor(name, help, None, MetricType::Counter)?)
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str, value: i64) -> fmt::Result {
        ConstGauge::new(value).encode(self.0.encode_descriptor(name, help, None, MetricType::Gauge)?)
    }

    /// Emits a gauge in seconds.
    pub(super) fn time_gauge(&mut self, name: &str, help: &str, value_ms: i64) -> fmt::Result {
        let encoder = self.0.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Gauge)?;
        ConstGauge::new(value_ms as f64 / 1e3).encode(encoder)
    }

    /// Always emits every bucket, even empty ones, so that histograms can be aggregated across nodes and over time.
    pub(super) fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) -> fmt::Result {
        let mut counted = histogram.buckets().into_iter().peekable();
        let mut buckets: Vec<(f64, u64)> = BUCKET_POWERS
            .map(|power| {
                let limit_us = 1_u64 << power;
                let within = std::iter::from_fn(|| counted.next_if(|(limit, _)| *limit <= limit_us));
                (limit_us as f64 / 1e6, within.map(|(_, count)| count).sum())
            })
            .collect();
        buckets.push((f64::INFINITY, counted.map(|(_, count)| count).sum()));
        let count = buckets.iter().map(|(_, count)| count).sum();
        let sum = histogram.sum_us() as f64 / 1e6;
        let mut encoder = self.0.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Histogram)?;
        encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }
}
