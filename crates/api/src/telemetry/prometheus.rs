//! Prometheus's text format.

use std::fmt::Write as _;

use dolmen_node::metrics::Histogram;

/// A metrics page being written.
#[derive(Default)]
pub struct Page(String);

/// The type of a metric family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    Counter,
    Gauge,
    Histogram,
}

impl Page {
    /// Begins a family; its samples must follow.
    pub fn family(&mut self, name: &str, kind: Type, help: &str) {
        let kind = match kind {
            Type::Counter => "counter",
            Type::Gauge => "gauge",
            Type::Histogram => "histogram",
        };
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    /// Writes one sample; labels are pairs of name and value.
    pub fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: f64) {
        self.0.push_str(name);
        self.labels(labels, None);
        self.0.push(' ');
        number(&mut self.0, value);
        self.0.push('\n');
    }

    /// Writes a family with a single sample without labels.
    pub fn single(&mut self, name: &str, kind: Type, help: &str, value: f64) {
        self.family(name, kind, help);
        self.sample(name, &[], value);
    }

    /// Writes the samples of a histogram.
    pub fn histogram(&mut self, name: &str, labels: &[(&str, &str)], histogram: &Histogram) {
        let (cumulative, count, sum) = (histogram.cumulative(), histogram.count(), histogram.sum_seconds());
        for (bound, at_or_below) in cumulative.into_iter().chain([(f64::INFINITY, count)]) {
            let mut le = String::new();
            number(&mut le, bound);
            let _ = write!(self.0, "{name}_bucket");
            self.labels(labels, Some(("le", &le)));
            let _ = writeln!(self.0, " {at_or_below}");
        }
        for (suffix, value) in [("_sum", sum), ("_count", count as f64)] {
            self.0.push_str(name);
            self.0.push_str(suffix);
            self.labels(labels, None);
            self.0.push(' ');
            number(&mut self.0, value);
            self.0.push('\n');
        }
    }

    fn labels(&mut self, labels: &[(&str, &str)], last: Option<(&str, &str)>) {
        let mut separator = '{';
        for (name, value) in labels.iter().copied().chain(last) {
            let _ = write!(self.0, "{separator}{name}=\"");
            for c in value.chars() {
                match c {
                    '\\' => self.0.push_str("\\\\"),
                    '"' => self.0.push_str("\\\""),
                    '\n' => self.0.push_str("\\n"),
                    c => self.0.push(c),
                }
            }
            self.0.push('"');
            separator = ',';
        }
        if separator == ',' {
            self.0.push('}');
        }
    }

    /// The finished text.
    pub fn into_text(self) -> String {
        self.0
    }
}

/// Writes a number like Go's `%g` in its shortest form: with an exponent below 1e-04 and from 1e+06 on.
fn number(out: &mut String, value: f64) {
    if value.is_infinite() {
        out.push_str(if value > 0.0 { "+Inf" } else { "-Inf" });
        return;
    }
    if value.is_nan() {
        out.push_str("NaN");
        return;
    }
    let scientific = format!("{value:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if !(-4..6).contains(&exponent) {
        let sign = if exponent < 0 { '-' } else { '+' };
        let _ = write!(out, "{mantissa}e{sign}{:02}", exponent.abs());
    } else {
        let _ = write!(out, "{value}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_as_in_go() {
        for (value, text) in [
            (0.0, "0"),
            (1.0, "1"),
            (-1.0, "-1"),
            (0.5, "0.5"),
            (0.0001, "0.0001"),
            (0.00001, "1e-05"),
            (8.192, "8.192"),
            (2147483648.0, "2.147483648e+09"),
            (123456.0, "123456"),
            (1000000.0, "1e+06"),
            (1234567.0, "1.234567e+06"),
            (52.4288, "52.4288"),
            (f64::INFINITY, "+Inf"),
        ] {
            let mut out = String::new();
            number(&mut out, value);
            assert_eq!(out, text);
        }
    }

    #[test]
    fn samples_are_lines_of_the_text_format() {
        let mut page = Page::default();
        page.single("a_total", Type::Counter, "Help.", 3.0);
        page.sample("b", &[("x", "1"), ("y", "a\"b\\c\n")], 0.25);
        let histogram = Histogram::new(1_000_000, 2);
        for millis in [1, 2, 2, 1495] {
            histogram.observe(millis * 1_000_000);
        }
        page.histogram("h", &[("k", "v")], &histogram);
        let expected = "# HELP a_total Help.\n# TYPE a_total counter\na_total 3\n\
            b{x=\"1\",y=\"a\\\"b\\\\c\\n\"} 0.25\n\
            h_bucket{k=\"v\",le=\"0.001\"} 1\nh_bucket{k=\"v\",le=\"0.002\"} 3\nh_bucket{k=\"v\",le=\"+Inf\"} 4\n\
            h_sum{k=\"v\"} 1.5\nh_count{k=\"v\"} 4\n";
        assert_eq!(page.into_text(), expected);
    }
}
