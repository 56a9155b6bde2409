//! A vector that allocates only when it grows beyond a few elements.

use std::ops::{Deref, DerefMut};

/// The capacity of the first allocation.
const MIN_HEAP_CAPACITY: usize = 8;

/// It holds up to `N` elements without an allocation.
#[derive(Default)]
pub(crate) enum InlineVec<T, const N: usize> {
    #[default]
    Empty,
    /// The elements from `len` on are unused.
    Inline {
        elements: [T; N],
        len: usize,
    },
    Heap(Vec<T>),
}

impl<T: Copy, const N: usize> InlineVec<T, N> {
    #[inline]
    pub(crate) fn push(&mut self, element: T) {
        match self {
            InlineVec::Heap(elements) => elements.push(element),
            InlineVec::Empty => *self = InlineVec::Inline { elements: [element; N], len: 1 },
            InlineVec::Inline { elements, len } if *len < N => {
                elements[*len] = element;
                *len += 1;
            }
            InlineVec::Inline { elements, .. } => {
                let mut moved = Vec::with_capacity(MIN_HEAP_CAPACITY);
                moved.extend_from_slice(elements);
                moved.push(element);
                *self = InlineVec::Heap(moved);
            }
        }
    }

    /// Removes the last element, if there is one.
    #[inline]
    pub(crate) fn pop(&mut self) {
        self.truncate(self.len().saturating_sub(1));
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        self.truncate(0);
    }

    #[inline]
    fn truncate(&mut self, new_len: usize) {
        match self {
            InlineVec::Empty => {}
            InlineVec::Inline { len, .. } => *len = new_len,
            InlineVec::Heap(elements) => elements.truncate(new_len),
        }
    }
}

impl<T, const N: usize> Deref for InlineVec<T, N> {
    type Target = [T];

    #[inline(always)]
    fn deref(&self) -> &[T] {
        match self {
            InlineVec::Empty => &[],
            InlineVec::Inline { elements, len } => &elements[..*len],
            InlineVec::Heap(elements) => elements,
        }
    }
}

impl<T, const N: usize> DerefMut for InlineVec<T, N> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut [T] {
        match self {
            InlineVec::Empty => &mut [],
            InlineVec::Inline { elements, len } => &mut elements[..*len],
            InlineVec::Heap(elements) => elements,
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn it_equals_a_vector_and_allocates_only_beyond_its_inline_elements() {
        for seed in harness::test_size::seeds(0..100) {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let mut inline = InlineVec::<u32, 4>::default();
            let mut model = Vec::new();
            let mut max_len = 0;
            for element in 0..40 {
                match rng.random_range(0..6) {
                    0 => {
                        inline.pop();
                        model.pop();
                    }
                    1 => {
                        inline.clear();
                        model.clear();
                    }
                    _ => {
                        inline.push(element);
                        model.push(element);
                    }
                }
                max_len = max_len.max(model.len());
                assert_eq!(*inline, *model, "seed {seed}");
                assert_eq!(matches!(inline, InlineVec::Heap(_)), max_len > 4, "seed {seed}");
            }
        }
    }
}
