//! Per-key locks: callers that need the same key run one at a time.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// A lock for each key that somebody holds or waits for.
pub struct KeyedLock<K>(Mutex<BTreeMap<K, Weak<tokio::sync::Mutex<()>>>>);

impl<K> Default for KeyedLock<K> {
    fn default() -> KeyedLock<K> {
        KeyedLock::new()
    }
}

impl<K> KeyedLock<K> {
    pub const fn new() -> KeyedLock<K> {
        KeyedLock(Mutex::new(BTreeMap::new()))
    }
}

impl<K: Ord> KeyedLock<K> {
    /// The lock of this key.
    pub fn of(&self, key: K) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        if let Some(lock) = locks.get(&key).and_then(Weak::upgrade) {
            return lock;
        }

        let lock = Arc::default();
        locks.insert(key, Arc::downgrade(&lock));
        lock
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_key_has_the_same_lock_while_it_is_held() {
        let turns = KeyedLock::new();
        let first = turns.of("a");
        assert!(Arc::ptr_eq(&first, &turns.of("a")));
        assert!(!Arc::ptr_eq(&first, &turns.of("b")));
        assert!(turns.0.lock().len() <= 2);
        drop(first);
        turns.of("c");
        assert_eq!(turns.0.lock().len(), 1, "what nobody holds is forgotten");
    }
}
