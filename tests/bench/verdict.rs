//! Compare measured values with their limits.

use serde::Serialize;

use crate::report;
use crate::turns::Ratio;

#[derive(Clone, Copy, Debug)]
pub enum Limit {
    Above(f64),
    AtLeast(f64),
    AtMost(f64),
}

#[derive(Debug, Serialize)]
pub struct Verdict {
    target: String,
    limit: String,
    measured: String,
    is_met: bool,
}

impl Limit {
    pub fn check(self, target: String, measured: f64) -> Verdict {
        let (limit, is_met) = match self {
            Self::Above(limit) => (format!("> {limit}"), measured > limit),
            Self::AtLeast(limit) => (format!(">= {limit}"), measured >= limit),
            Self::AtMost(limit) => (format!("<= {limit}"), measured <= limit),
        };
        Verdict { target, limit, measured: format!("{measured:.3}"), is_met }
    }

    /// The verdict depends only on the median. The table also shows the confidence interval.
    pub fn check_median(self, target: String, ratio: Ratio) -> Verdict {
        Verdict { measured: ratio.text(), ..self.check(target, ratio.median) }
    }
}

impl Verdict {
    pub fn columns(&self) -> report::Row {
        vec![
            ("TARGET", self.target.clone()),
            ("LIMIT", self.limit.clone()),
            ("MEASURED", self.measured.clone()),
            ("MET", if self.is_met { "yes" } else { "no" }.to_owned()),
        ]
    }
}
