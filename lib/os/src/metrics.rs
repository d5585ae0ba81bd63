//! Writes the Prometheus text format. Every scrape builds its metrics from the current state, so there is no registry.

use prometheus::TextEncoder;
use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};

/// The content type of [`Metrics::into_text`].
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The names and values of a sample's labels.
pub type Labels = Vec<(&'static str, String)>;

/// The type of a metric.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// A value that rises and falls.
    Gauge,
    /// A total that only rises.
    Counter,
}

/// The metrics of one scrape, in the order in which they are added.
#[derive(Debug)]
pub struct Metrics {
    prefix: &'static str,
    text: String,
}

impl Metrics {
    /// Starts a scrape whose metric names all begin with `prefix`.
    #[must_use]
    pub const fn new(prefix: &'static str) -> Self {
        Self { prefix, text: String::new() }
    }

    /// Adds a metric with one sample for each set of labels. A metric without samples is omitted.
    #[expect(clippy::disallowed_methods, reason = "the one place")]
    pub fn add(
        &mut self,
        kind: Kind,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels, f64)>,
    ) {
        let mut family = MetricFamily::default();
        family.set_name(format!("{}{name}", self.prefix));
        family.set_help(help.to_owned());
        family.set_field_type(match kind {
            Kind::Gauge => MetricType::GAUGE,
            Kind::Counter => MetricType::COUNTER,
        });
        family.set_metric(samples.into_iter().map(|(labels, value)| sample(kind, labels, value)).collect());
        // The encoder fails only on a metric without samples, before it writes anything.
        let _ = TextEncoder.encode_utf8(&[family], &mut self.text);
    }

    /// Adds a metric without labels.
    pub fn add_one(&mut self, kind: Kind, name: &str, help: &str, value: f64) {
        self.add(kind, name, help, [(Labels::new(), value)]);
    }

    /// The body of the response, or of a file for the node exporter.
    #[must_use]
    pub fn into_text(self) -> String {
        self.text
    }
}

fn sample(kind: Kind, labels: Labels, value: f64) -> Metric {
    let pair = |(name, value): (&str, String)| {
        let mut pair = LabelPair::default();
        pair.set_name(name.to_owned());
        pair.set_value(value);
        pair
    };
    let mut metric = Metric::from_label(labels.into_iter().map(pair).collect());
    match kind {
        Kind::Gauge => {
            let mut gauge = Gauge::default();
            gauge.set_value(value);
            metric.set_gauge(gauge);
        }
        Kind::Counter => {
            let mut counter = Counter::default();
            counter.set_value(value);
            metric.set_counter(counter);
        }
    }
    metric
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped_and_empty_metrics_omitted() {
        let mut metrics = Metrics::new("p_");
        metrics.add(Kind::Gauge, "up", "Up.", [(vec![("peer", "a\"b\\c\nd".to_owned())], 0.5)]);
        metrics.add(Kind::Gauge, "none", "None.", []);
        metrics.add_one(Kind::Counter, "total", "Total.", 3.0);
        assert_eq!(
            metrics.into_text(),
            "# HELP p_up Up.\n# TYPE p_up gauge\np_up{peer=\"a\\\"b\\\\c\\nd\"} 0.5\n\
             # HELP p_total Total.\n# TYPE p_total counter\np_total 3\n"
        );
    }
}
