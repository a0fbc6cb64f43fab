//! Computes medians and quantiles of measurements.

/// Returns the quantile for `share`, which is between 0 and 1. Returns 0 if there are no values.
pub fn quantile(values: &[f64], share: f64) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let last = sorted.len().saturating_sub(1);
    // Round up, so that the p99 of a small sample is its maximum.
    let index = (last as f64 * share.clamp(0.0, 1.0)).ceil() as usize;
    sorted.get(index).copied().unwrap_or(0.0)
}

/// Returns the median, or 0 if there are no values.
pub fn median(values: &[f64]) -> f64 {
    quantile(values, 0.5)
}
