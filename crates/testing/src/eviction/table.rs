//! Checks measured hit ratios against the numbers in `docs/reference/memory.md`.

const PAGE: &str = include_str!("../../../../docs/reference/memory.md");
/// Allowed deviation in percentage points. Each change of the item layout shifts the hit ratios
/// slightly.
const TOLERANCE: f64 = 1.0;

/// Panics unless the row that begins with `label` has these hit ratios.
pub(super) fn assert_documented(label: &str, ratios: &[f64]) {
    let start = format!("| {label} |");
    let row = PAGE.lines().find_map(|line| line.strip_prefix(&start)).unwrap_or_default();
    let documented: Vec<f64> = row.split('|').filter_map(|cell| cell.trim().parse().ok()).collect();
    let near = |(documented, ratio): (&f64, &f64)| (documented - ratio).abs() < TOLERANCE;
    assert!(
        documented.len() == ratios.len() && documented.iter().zip(ratios).all(near),
        "docs/reference/memory.md has {documented:?} for {label}, not {ratios:.2?}"
    );
}
