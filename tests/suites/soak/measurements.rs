//! What the soak measures, and whether it grows.

use std::fmt;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_tests::process;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::load::Ring;
use crate::artifacts::setup::Trial;

const INTERVAL: Duration = Duration::from_secs(5);
const MAX_GROWTH: f64 = 1.2;
const MIB: f64 = (1 << 20) as f64;
const TITLES: [&str; 4] =
    ["memory of n1, MiB", "open files of n1", "disk use of all nodes, MiB", "size of the backups, MiB"];
const POINTS: u32 = 90;
const PLOT_WIDTH: f64 = 640.0;
const PLOT_HEIGHT: f64 = 70.0;
const PANEL_HEIGHT: usize = 110;

pub struct Sampler {
    began: Instant,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<[Series; 4]>>,
}

pub struct Measurements {
    duration: Duration,
    series: Vec<Series>,
}

struct Series {
    title: &'static str,
    /// Each value has its time since the start.
    samples: Vec<(Duration, f64)>,
    summarize: fn(Vec<f64>) -> f64,
}

/// Skips the files that disappear meanwhile.
pub fn files_below(path: &Path) -> Vec<(PathBuf, Metadata)> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| files_below(&entry.path())).collect(),
        Err(_) => Vec::from_iter(path.metadata().map(|metadata| (path.to_owned(), metadata))),
    }
}

/// The values for [`TITLES`].
fn sample(process_id: u32, home: &Path) -> Result<[f64; 4]> {
    let disk_use = |dir| {
        files_below(&home.join(dir)).iter().map(|(_, file)| 512 * file.blocks()).sum::<u64>() as f64 / MIB
    };
    Ok([
        process::memory_status(process_id, "VmRSS:")? as f64 / MIB,
        fs::read_dir(format!("/proc/{process_id}/fd"))?.count() as f64,
        disk_use("trial/nodes"),
        disk_use("backups"),
    ])
}

fn mean(values: Vec<f64>) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

fn p99(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() * 99 / 100).copied().unwrap_or(f64::NAN)
}

impl Sampler {
    pub fn start(trial: &Trial) -> Result<Self> {
        let process_id = trial.nodes[0].id().context("n1 has ended")?;
        let home = trial.operator.home().to_owned();
        let began = Instant::now();
        let (stop, mut stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            let mut all = TITLES.map(|title| Series { title, samples: Vec::new(), summarize: mean });
            while tokio::time::timeout(INTERVAL, &mut stopped).await.is_err() {
                let values = tokio::task::block_in_place(|| sample(process_id, &home))?;
                for (series, value) in all.iter_mut().zip(values) {
                    series.samples.push((began.elapsed(), value));
                }
            }
            Ok(all)
        });
        Ok(Self { began, stop, task })
    }

    pub async fn stop(self, rings: &[Ring]) -> Result<Measurements> {
        drop(self.stop);
        let mut series = Vec::from(self.task.await??);
        let writes = rings.iter().flat_map(|ring| &ring.writes).filter(|(at, _)| *at >= self.began);
        let samples = writes.map(|(at, took)| (*at - self.began, 1000.0 * took.as_secs_f64())).collect();
        series.push(Series { title: "p99 of a write with its retries, ms", samples, summarize: p99 });
        Ok(Measurements { duration: self.began.elapsed(), series })
    }
}

impl Series {
    /// Summarizes one of the periods of this length. The result is NaN if the period has no sample.
    fn period(&self, number: u32, length: Duration) -> f64 {
        let times = length * number..length * (number + 1);
        (self.summarize)(
            self.samples.iter().filter(|(at, _)| times.contains(at)).map(|(_, value)| *value).collect(),
        )
    }
}

impl Measurements {
    fn middle_and_last_third(&self, series: &Series) -> [f64; 2] {
        [1, 2].map(|third| series.period(third, self.duration / 3))
    }

    fn describe(&self, series: &Series) -> String {
        let [middle, last] = self.middle_and_last_third(series);
        let change = 100.0 * (last / middle - 1.0);
        format!("{}: {middle:.0} in the middle third, {last:.0} in the last ({change:+.0} %)", series.title)
    }

    pub fn check_level(&self) -> Result<()> {
        for series in &self.series {
            let [middle, last] = self.middle_and_last_third(series);
            let is_level = last <= MAX_GROWTH * middle;
            ensure!(is_level, "{}", self.describe(series));
        }
        Ok(())
    }

    /// An SVG image with one panel for each series.
    pub fn chart(&self) -> String {
        let bottom = PANEL_HEIGHT * self.series.len() + 20;
        let mut lines = vec![
            format!(
                "<svg xmlns='http://www.w3.org/2000/svg' width='730' height='{}' font-family='sans-serif' font-size='13'>",
                bottom + 12
            ),
            "<rect width='100%' height='100%' fill='white'/>".to_owned(),
        ];
        for (row, series) in self.series.iter().enumerate() {
            lines.push(format!(
                "<g transform='translate(55 {})'>{}</g>",
                PANEL_HEIGHT * row + 40,
                self.panel(series)
            ));
        }
        for third in 0..=3 {
            let x = 55.0 + PLOT_WIDTH * f64::from(third) / 3.0;
            let minute = (self.duration * third / 3).as_secs() / 60;
            lines.push(format!("<text x='{x:.0}' y='{bottom}' text-anchor='middle'>{minute} min</text>"));
        }
        lines.join("\n") + "\n</svg>\n"
    }

    fn panel(&self, series: &Series) -> String {
        let values = Vec::from_iter((0..POINTS).map(|point| series.period(point, self.duration / POINTS)));
        let highest = values.iter().copied().fold(1.0, f64::max);
        let points = (0..POINTS).zip(values).filter(|(_, value)| value.is_finite()).map(|(point, value)| {
            let x = PLOT_WIDTH * (f64::from(point) + 0.5) / f64::from(POINTS);
            format!("{x:.0},{:.1} ", PLOT_HEIGHT * (1.0 - value / highest))
        });
        let third = PLOT_WIDTH / 3.0;
        [
            format!("<text y='-8'>{}</text>", self.describe(series)),
            format!("<rect x='{third:.0}' width='{third:.0}' height='{PLOT_HEIGHT}' fill='#f2f2f2'/>"),
            format!("<path d='M0 0V{PLOT_HEIGHT}H{PLOT_WIDTH}' fill='none' stroke='gray'/>"),
            format!("<text x='-6' y='8' text-anchor='end'>{highest:.0}</text>"),
            format!("<text x='-6' y='{PLOT_HEIGHT}' text-anchor='end'>0</text>"),
            format!(
                "<polyline points='{}' fill='none' stroke='#0072b2' stroke-width='1.5'/>",
                String::from_iter(points)
            ),
        ]
        .join("\n")
    }
}

impl fmt::Display for Measurements {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.series.iter().try_for_each(|series| writeln!(f, "{}", self.describe(series)))
    }
}

#[test]
fn a_leak_and_missing_samples_are_not_level() {
    let check = |values: &[f64]| {
        let samples = (0..).map(Duration::from_secs).zip(values.iter().copied()).collect();
        let series = vec![Series { title: "memory", samples, summarize: mean }];
        Measurements { duration: Duration::from_secs(3), series }.check_level()
    };
    assert!(check(&[10.0, 100.0, 119.0]).is_ok());
    assert!(check(&[100.0, 100.0, 121.0]).is_err());
    assert!(check(&[100.0, 100.0]).is_err());
}
