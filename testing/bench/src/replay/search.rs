//! Finds the largest step of a ladder that passes, in few trials.

use std::ops::Range;

use crate::run::Result;

/// Numbers of nodes. Seven steps of about 1.4 make a factor of ten.
pub const LADDER: [u32; 24] = [
    100, 140, 200, 270, 370, 500, 700, 1_000, 1_400, 2_000, 2_700, 3_700, 5_000, 7_000, 10_000, 14_000, 20_000, 27_000,
    37_000, 50_000, 70_000, 100_000, 140_000, 200_000,
];

/// The largest of `steps` that passes, given that all below a passing step pass. It moves away from `start` in growing
/// strides until the outcome changes, and then bisects. The result has been tried, and so has the step after it.
///
/// # Errors
/// That of a trial.
pub fn largest(
    steps: Range<usize>,
    start: usize,
    mut passes: impl FnMut(usize) -> Result<bool>,
) -> Result<Option<usize>> {
    let (mut open, mut step, mut stride) = (steps.clone(), start, 1);
    while !open.is_empty() {
        step = step.clamp(open.start, open.end - 1);
        if passes(step)? {
            open.start = step + 1;
        } else {
            open.end = step;
        }
        step = match (open.start > steps.start, open.end < steps.end) {
            (true, true) => open.start.midpoint(open.end),
            (true, false) => step + stride,
            (false, _) => step.saturating_sub(stride),
        };
        stride *= 2;
    }
    Ok((open.start > steps.start).then(|| open.start - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_found_from_every_start() {
        for (start, first_failing) in (0..26).flat_map(|start| (0..26).map(move |failing| (start, failing))) {
            let mut tried = Vec::new();
            let found = largest(3..24, start, |step| {
                tried.push(step);
                Ok(step < first_failing)
            });
            let expected = (3..24).rfind(|step| *step < first_failing);
            assert_eq!(found, Ok(expected));
            assert!(expected.is_none_or(|step| tried.contains(&step)) && tried.len() <= 9, "{tried:?}");
            assert!(expected != Some(start) || tried.len() <= 2, "{tried:?}");
        }
    }

    #[test]
    fn ten_times_a_step_is_a_step() {
        assert!(LADDER.windows(8).all(|steps| steps[7] == 10 * steps[0]));
        assert!(LADDER.windows(2).all(|steps| (1.35..1.43).contains(&(f64::from(steps[1]) / f64::from(steps[0])))));
    }
}
