//! Vectors as maps for sequentially numbered items, such as hosts and tasks, to avoid tree lookups.

/// Returns the item at index `number`, growing the vector with default values if necessary.
pub fn of_number<T: Default>(things: &mut Vec<T>, number: usize) -> &mut T {
    if things.len() <= number {
        things.resize_with(number + 1, T::default);
    }
    &mut things[number]
}
