//! The two sides of a comparison.

/// Something as the older bundle has it, and as the newer one does.
#[derive(Clone, Copy)]
pub(super) struct Sides<T> {
    pub(super) old: T,
    pub(super) new: T,
}

impl<T> Sides<T> {
    pub(super) fn map<U>(self, mut convert: impl FnMut(T) -> U) -> Sides<U> {
        Sides { old: convert(self.old), new: convert(self.new) }
    }

    /// Converts each side together with the same side of `other`.
    pub(super) fn map_with<O, U>(self, other: Sides<O>, convert: impl Fn(T, O) -> U) -> Sides<U> {
        Sides { old: convert(self.old, other.old), new: convert(self.new, other.new) }
    }

    pub(super) fn differ(&self) -> bool
    where
        T: PartialEq,
    {
        self.old != self.new
    }
}
