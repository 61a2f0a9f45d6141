//! PURE. The variance of numbers, from their exact sum and sum of squares.
//!
//! Rounded sums would lose the variance of numbers that are far from zero, and would keep an error
//! from each large number that has left a window.

/// Up to here, the square of the sum of any number of rows is finite.
pub(super) const MAX_MAGNITUDE: f64 = 1e130;

#[derive(Default)]
pub(super) struct Moments {
    count: f64,
    sum: ExactSum,
    squares: ExactSum,
}

impl Moments {
    /// Adds a value with the weight 1, or removes it with -1.
    pub(super) fn add(&mut self, value: f64, weight: f64) {
        self.count += weight;
        self.sum.add(weight * value);
        self.squares.add_product(weight * value, value);
    }

    pub(super) fn population_variance(&self) -> Option<f64> {
        self.variance(self.count)
    }

    pub(super) fn sample_variance(&self) -> Option<f64> {
        self.variance(self.count - 1.0)
    }

    /// (n Σx² - (Σx)²) / (n degrees)
    fn variance(&self, degrees: f64) -> Option<f64> {
        let mut spread = ExactSum::default();
        for square in &self.squares.0 {
            spread.add_product(self.count, *square);
        }
        for left in &self.sum.0 {
            for right in &self.sum.0 {
                spread.add_product(-left, *right);
            }
        }

        // Only products below the range of floats are rounded, and can make it negative.
        let spread = spread.0.iter().fold(0.0, |sum, part| sum + part).max(0.0);
        (degrees > 0.0).then(|| spread / (self.count * degrees))
    }
}

/// Shewchuk's expansion: floats of rising magnitude whose bits do not overlap.
#[derive(Default)]
struct ExactSum(Vec<f64>);

impl ExactSum {
    fn add(&mut self, mut value: f64) {
        self.0.retain_mut(|part| {
            // Knuth's two-sum: `part` becomes the rounding error of the sum.
            let sum = value + *part;
            let taken = sum - value;
            *part = (value - (sum - taken)) + (*part - taken);
            value = sum;
            *part != 0.0
        });
        self.0.push(value);
    }

    fn add_product(&mut self, left: f64, right: f64) {
        let product = left * right;
        // The fused operation rounds once, so it gives exactly what the product has lost.
        self.add(left.mul_add(right, -product));
        self.add(product);
    }
}
