//! Measure several servers or loads in alternating turns.

use anyhow::{Context, Result};
use serde::Serialize;

use crate::report;
use crate::turns::{Ratio, Turn};
use crate::verdict::{Limit, Verdict};

/// A server with a load.
pub trait Contender {
    fn name(&self) -> &'static str;
    async fn turn(&self, round: u32) -> Result<Turn>;
}

/// The turns of one contender.
#[derive(Clone, Debug, Serialize)]
pub struct TurnSeries {
    pub workload: String,
    pub contender: &'static str,
    pub turns: Vec<Turn>,
}

/// Measure in the order A B C, C B A, and so on.
pub async fn alternate<const N: usize>(
    workload: &str,
    contenders: [impl Contender; N],
    rounds: u32,
) -> Result<[TurnSeries; N]> {
    let mut all_series = contenders.each_ref().map(|contender| TurnSeries {
        workload: workload.to_owned(),
        contender: contender.name(),
        turns: Vec::new(),
    });
    let mut order: Vec<_> = contenders.iter().zip(&mut all_series).collect();
    for round in 0..rounds {
        for (contender, series) in &mut order {
            series.turns.push(
                contender.turn(round).await.with_context(|| format!("{workload}, {}", contender.name()))?,
            );
        }
        order.reverse();
    }
    Ok(all_series)
}

impl TurnSeries {
    pub fn check_throughput(&self, limit: Limit, baseline: &Self) -> Result<Verdict> {
        self.check(limit, baseline, "throughput", |turn| turn.per_second)
    }

    pub fn check_latency(&self, limit: Limit, baseline: &Self) -> Result<Verdict> {
        self.check(limit, baseline, "p50", |turn| turn.p50_us)
    }

    fn check(&self, limit: Limit, baseline: &Self, name: &str, figure: fn(&Turn) -> f64) -> Result<Verdict> {
        let target = format!("{}: {name}, {} / {}", self.workload, self.contender, baseline.contender);
        Ok(limit.check_median(target, self.ratio(baseline, figure)?))
    }

    /// The ratio of a figure in turns of the same round.
    pub fn ratio(&self, baseline: &Self, figure: fn(&Turn) -> f64) -> Result<Ratio> {
        Ratio::of(self.turns.iter().zip(&baseline.turns).map(|(turn, other)| figure(turn) / figure(other)))
    }

    pub fn median(&self, figure: fn(&Turn) -> f64) -> f64 {
        report::median(self.turns.iter().map(figure))
    }

    pub fn columns(&self) -> report::Row {
        vec![
            ("WORKLOAD", self.workload.clone()),
            ("CONTENDER", self.contender.to_owned()),
            ("/S", format!("{:.0}", self.median(|turn| turn.per_second))),
            ("P50 MS", format!("{:.2}", self.median(|turn| turn.p50_us) / 1e3)),
            ("P99 MS", format!("{:.2}", self.median(|turn| turn.p99_us) / 1e3)),
            ("SRV US/OP", format!("{:.0}", self.median(|turn| turn.servers_cpu_us))),
        ]
    }
}
