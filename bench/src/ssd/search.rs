//! The order in which commits are measured: more threads while the rate rises, and then more stores.

use crate::ssd::plan::{Plan, Shape};

const THREADS_PER_STORE: [usize; 4] = [1, 8, 64, 256];
pub(crate) const MAX_STORES: usize = 16;
/// Further stores share this many threads.
const MAX_THREADS: usize = 1024;
/// Noise can exceed this rise, but a needless step only costs time.
const MIN_RISE: f64 = 1.03;

pub(crate) struct Search<'p> {
    plan: &'p Plan,
    value_bytes: u64,
    /// The shape with the highest rate so far.
    best: Option<(Shape, f64)>,
    adds_threads: bool,
    next: Option<Shape>,
}

impl<'p> Search<'p> {
    pub(crate) fn new(plan: &'p Plan, value_bytes: u64) -> Search<'p> {
        let has_choice = plan.stores.is_none() || plan.threads_per_store.is_none();
        let next = has_choice.then(|| plan.first_shape());
        Search { plan, value_bytes, best: None, adds_threads: plan.threads_per_store.is_none(), next }
    }

    /// The shape to measure. `None` at the end.
    pub(crate) fn next(&self) -> Option<Shape> {
        self.next
    }

    pub(crate) fn best(&self) -> Shape {
        self.best.map_or(self.plan.first_shape(), |(shape, _)| shape)
    }

    /// Takes the rate of the shape of [`Search::next`].
    pub(crate) fn record(&mut self, shape: Shape, rate: f64) {
        let best_rate = self.best.map_or(0.0, |(_, rate)| rate);
        let has_risen = rate > best_rate * MIN_RISE;
        if rate > best_rate {
            self.best = Some((shape, rate));
        }
        if self.adds_threads {
            self.next = self.with_more_threads(shape).filter(|_| has_risen);
            self.adds_threads = self.next.is_some();
            self.next = self.next.or_else(|| self.with_more_stores(self.best()));
        } else {
            self.next = self.with_more_stores(shape).filter(|_| has_risen);
        }
    }

    fn with_more_threads(&self, shape: Shape) -> Option<Shape> {
        let wanted = THREADS_PER_STORE.into_iter().find(|threads| *threads > shape.threads_per_store)?;
        let more = self.fitted(Shape { threads_per_store: wanted, ..shape })?;
        (more.threads_per_store > shape.threads_per_store).then_some(more)
    }

    fn with_more_stores(&self, shape: Shape) -> Option<Shape> {
        let more = Shape { stores: shape.stores * 2, ..shape };
        if self.plan.stores.is_some() || more.stores > MAX_STORES {
            return None;
        }
        match self.plan.threads_per_store {
            Some(_) => self.plan.fits(more, self.value_bytes).then_some(more),
            None => self.fitted(more),
        }
    }

    /// Halves the threads until the shape fits.
    fn fitted(&self, mut shape: Shape) -> Option<Shape> {
        while shape.threads_per_store > 0 {
            if shape.threads() <= MAX_THREADS && self.plan.fits(shape, self.value_bytes) {
                return Some(shape);
            }
            shape.threads_per_store /= 2;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ssd::plan::tests::plan;

    /// The stores and the threads of each that are measured, and then those of the best shape.
    fn visited(flags: &str, memory_bytes: u64, rate: impl Fn(Shape) -> usize) -> String {
        let plan = plan(flags, memory_bytes).unwrap();
        let (mut search, mut shapes) = (Search::new(&plan, 64 << 10), Vec::new());
        while let Some(shape) = search.next() {
            shapes.push(shape);
            search.record(shape, rate(shape) as f64);
        }
        shapes.push(search.best());
        Vec::from_iter(shapes.iter().map(|shape| format!("{}x{}", shape.stores, shape.threads_per_store)))
            .join(" ")
    }

    #[test]
    fn adds_threads_and_then_stores_until_the_rate_stops_rising() {
        let rate = |shape: Shape| shape.stores.min(4) * shape.threads_per_store.min(8);
        assert_eq!(visited("", 64 << 30, rate), "1x1 1x8 1x64 2x8 4x8 8x8 4x8");
        assert_eq!(visited("--threads 3", 64 << 30, rate), "1x3 2x3 4x3 8x3 4x3");
        assert_eq!(visited("--stores 3", 64 << 30, rate), "3x1 3x8 3x64 3x8");
        assert_eq!(visited("--stores 3 --threads 2", 64 << 30, rate), "3x2");
    }

    #[test]
    fn stays_within_the_threads_and_the_memory() {
        let rate = |shape: Shape| shape.stores * shape.threads();
        assert_eq!(visited("", 64 << 30, rate), "1x1 1x8 1x64 1x256 2x256 4x256 8x128 16x64 16x64");
        assert_eq!(visited("", 128 << 20, rate), "1x1 1x8 1x16 2x4 1x16");
    }
}
