//! The resources that the first member and the backups use, and whether they level off.

use super::deployment::Deployment;
use crate::member::disk_mib;
use crate::run::{self, Result};

/// In a shorter run, too few rounds are left after the first third, in which history, log and backups fill.
pub const MIN_MINUTES: u32 = 30;
/// By how much of its mean the trend of a resource may rise after the first third.
const MAX_RISE: f64 = 0.05;
/// Each resource, and by how much it may vary in addition.
const RESOURCES: [(&str, f64); 5] =
    [("MiB of memory", 8.0), ("descriptors", 8.0), ("threads", 2.0), ("MiB of data", 64.0), ("MiB of backups", 8.0)];

/// In the order of [`RESOURCES`].
pub type Sample = [f64; 5];

pub fn measure(deployment: &Deployment) -> Result<Sample> {
    let process = std::path::PathBuf::from(format!("/proc/{}", deployment.pid(0)?));
    let status = run::read(&process.join("status"))?;
    let field = |name: &str| {
        let number = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
        number.and_then(|number| number.parse::<f64>().ok()).ok_or_else(|| format!("no {name} in {status}"))
    };
    let descriptors = process.join("fd").read_dir().map_err(|error| error.to_string())?.count() as f64;
    let [data, backups] = [deployment.cluster.data(0), &deployment.repository].map(disk_mib);
    Ok([field("RssAnon:")? / 1024.0, descriptors, field("Threads:")?, data, backups])
}

pub fn describe(sample: &Sample) -> String {
    sample.iter().zip(RESOURCES).map(|(used, (name, _))| format!("{used:.0} {name}")).collect::<Vec<_>>().join(", ")
}

/// Judges the trend after the first third of the samples. `cycle`: the number of rounds after which the faults repeat.
pub fn check_growth(samples: &[Sample], cycle: usize) -> Result {
    let judged = &samples[samples.len() / 3..];
    let mut grown = Vec::new();
    for (at, (name, tolerance)) in RESOURCES.into_iter().enumerate() {
        let used: Vec<f64> = judged.iter().map(|sample| sample[at]).collect();
        let (mean, rise) = (used.iter().sum::<f64>() / used.len() as f64, slope(&used, cycle) * used.len() as f64);
        println!("{mean:.0} {name} on average; the trend is {rise:+.1} in {} rounds", used.len());
        if rise > mean * MAX_RISE + tolerance {
            grown.push(format!("by {rise:.0} {name}"));
        }
    }
    if grown.is_empty() { Ok(()) } else { Err(format!("still growing: {}", grown.join(", "))) }
}

/// The median of the slopes between all pairs of rounds with the same fault, so that a fault or a peak makes no trend.
fn slope(used: &[f64], cycle: usize) -> f64 {
    let pairs = (0..used.len()).flat_map(|from| (from + cycle..used.len()).step_by(cycle).map(move |to| (from, to)));
    let mut slopes: Vec<f64> = pairs.map(|(from, to)| (used[to] - used[from]) / (to - from) as f64).collect();
    slopes.sort_by(f64::total_cmp);
    slopes[slopes.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_leak_fails_but_filling_faults_and_a_peak_do_not() {
        let run = |leak: f64| {
            let sample = |round: f64| {
                let peak = if round == 53.0 { 100.0 } else { 0.0 };
                [14.0 * round.min(15.0) + leak * round + peak, 40.0, 30.0, round % 6.0 * 200.0, 9.0]
            };
            check_growth(&(1..=54).map(f64::from).map(sample).collect::<Vec<_>>(), 6)
        };
        assert_eq!(run(0.0), Ok(()));
        assert_eq!(run(1.0), Err("still growing: by 36 MiB of memory".into()));
    }
}
