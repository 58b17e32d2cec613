//! Writes metrics in the OpenMetrics text format.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeGaugeValue, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;

use crate::network::node::Histogram;

/// Name and value of a label.
pub(super) type Label<'a> = (&'static str, &'a str);

/// Writes metrics in the OpenMetrics format.
///
/// `gauge` and `counter` write a single value. `gauges` and `counters` write a value for each set
/// of labels.
pub(super) struct MetricWriter<'a>(pub DescriptorEncoder<'a>);

impl MetricWriter<'_> {
    pub fn gauge(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<Unit>,
        value: impl EncodeGaugeValue,
    ) -> fmt::Result {
        self.0.encode_descriptor(name, help, unit.as_ref(), MetricType::Gauge)?.encode_gauge(&value)
    }

    pub fn gauges<'l, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<Unit>,
        values: impl IntoIterator<Item = ([Label<'l>; N], impl EncodeGaugeValue)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, unit.as_ref(), MetricType::Gauge)?;
        for (labels, value) in values {
            family.encode_family(&labels)?.encode_gauge(&value)?;
        }
        Ok(())
    }

    pub fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        family.encode_counter::<NoLabelSet, _, u64>(&value, None)
    }

    pub fn counters<'l, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<Unit>,
        values: impl IntoIterator<Item = ([Label<'l>; N], u64)>,
    ) -> fmt::Result {
        let mut family =
            self.0.encode_descriptor(name, help, unit.as_ref(), MetricType::Counter)?;
        for (labels, value) in values {
            family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&value, None)?;
        }
        Ok(())
    }

    pub fn histogram(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<Unit>,
        histogram: &Histogram,
    ) -> fmt::Result {
        let (sum, count, buckets) = buckets_of(histogram, unit.as_ref());
        let mut family =
            self.0.encode_descriptor(name, help, unit.as_ref(), MetricType::Histogram)?;
        family.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }

    /// Writes histograms of durations.
    pub fn duration_histograms<'l, 'h, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        histograms: impl IntoIterator<Item = ([Label<'l>; N], &'h Histogram)>,
    ) -> fmt::Result {
        let unit = Unit::Seconds;
        let mut family =
            self.0.encode_descriptor(name, help, Some(&unit), MetricType::Histogram)?;
        for (labels, histogram) in histograms {
            let (sum, count, buckets) = buckets_of(histogram, Some(&unit));
            let mut metric = family.encode_family(&labels)?;
            metric.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        Ok(())
    }
}

/// Returns sum, count and buckets of a histogram. Converts durations from nanoseconds to seconds.
fn buckets_of(histogram: &Histogram, unit: Option<&Unit>) -> (f64, u64, Vec<(f64, u64)>) {
    let scale = if matches!(unit, Some(Unit::Seconds)) { 1e9 } else { 1.0 };
    let measured = histogram.snapshot();
    let bounds = measured.bounds.iter().map(|bound| *bound as f64 / scale);
    let bounds = bounds.chain([f64::INFINITY]);
    // A separate counter could differ from the buckets while the node adds a measurement.
    let count = measured.counts.iter().sum();
    (measured.sum as f64 / scale, count, bounds.zip(measured.counts).collect())
}
