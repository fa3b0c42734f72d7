//! Shortens a failing list of steps by delta debugging (Zeller and Hildebrandt, 2002).

/// Removes ever shorter runs of `steps` while `still_fails` holds, in at most `tries` attempts.
pub fn shrink<T: Clone>(
    mut steps: Vec<T>,
    mut tries: usize,
    mut still_fails: impl FnMut(&[T]) -> bool,
) -> Vec<T> {
    let mut length = steps.len().div_ceil(2);
    while length > 0 {
        let (mut start, before) = (0, steps.len());
        while start < steps.len() && tries > 0 {
            tries -= 1;
            let rest = [&steps[..start], &steps[steps.len().min(start + length)..]].concat();
            if still_fails(&rest) {
                steps = rest;
            } else {
                start += length;
            }
        }
        if length > 1 || steps.len() == before {
            length /= 2;
        }
    }
    steps
}

#[test]
fn only_the_steps_that_cause_the_failure_remain() {
    let fails = |steps: &[u32]| [3, 40, 77].iter().all(|step| steps.contains(step));
    assert_eq!(shrink((0..100).collect(), 1000, fails), [3, 40, 77]);
    assert_eq!(shrink((0..100).collect(), 0, fails).len(), 100);
}
