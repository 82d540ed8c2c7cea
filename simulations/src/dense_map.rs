//! Vectors as maps for sequentially numbered items, such as hosts and tasks, to avoid tree lookups.

/// Returns the item at index `number`, growing the vector with default values if necessary.
pub fn get_or_grow<T: Default>(items: &mut Vec<T>, number: usize) -> &mut T {
    if items.len() <= number {
        items.resize_with(number + 1, T::default);
    }
    &mut items[number]
}
