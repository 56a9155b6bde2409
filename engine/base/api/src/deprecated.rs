//! Items that only earlier releases used.

/// Implements `from_i32` for an enumeration.
macro_rules! from_i32 {
    ($name:ident) => {
        impl $name {
            /// The variant with this number.
            #[deprecated = "Use the TryFrom<i32> implementation instead"]
            pub fn from_i32(value: i32) -> Option<$name> {
                value.try_into().ok()
            }
        }
    };
}
