//! The resources that the first member and the backups use, and whether they level off.

use super::deployment::Deployment;
use crate::member::disk_mib;
use crate::run::{self, Result};

/// In a shorter run, the hour of history is still filling in the last third.
pub const MIN_MINUTES: u32 = 90;
/// By how much a peak of the last third may exceed that of the middle third. Steady growth from zero gives 1.5.
const MAX_RATIO: f64 = 1.15;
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

/// Compares the peaks of the last two thirds of the samples.
pub fn check_growth(samples: &[Sample]) -> Result {
    let third = samples.len() / 3;
    let (middle, last) = samples[third..].split_at(third);
    let mut grown = Vec::new();
    for (at, (name, tolerance)) in RESOURCES.into_iter().enumerate() {
        let [before, after] = [middle, last].map(|part| part.iter().map(|sample| sample[at]).fold(0.0, f64::max));
        if after > before * MAX_RATIO + tolerance {
            grown.push(format!("from {before:.0} to {after:.0} {name}"));
        }
    }
    if grown.is_empty() { Ok(()) } else { Err(format!("still growing: {}", grown.join(", "))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leak_fails_but_filling_and_reclaiming_do_not() {
        let run = |leak: f64| {
            let sample = |round: f64| [20.0 * round.min(15.0), 40.0 + leak * round, 30.0, round % 5.0 * 200.0, 9.0];
            check_growth(&(1..=54).map(f64::from).map(sample).collect::<Vec<_>>())
        };
        assert_eq!(run(0.0), Ok(()));
        assert_eq!(run(2.0), Err("still growing: from 112 to 148 descriptors".into()));
    }
}
