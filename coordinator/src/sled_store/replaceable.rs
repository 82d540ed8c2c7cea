//! A [`RowStore`] that delegates to a replaceable inner store.
//!
//! Installing a snapshot fills a fresh store. Users of the state keep their handle to this wrapper,
//! and see the new rows after [`SwitchStore::set`].

use super::{Error, RowStore, RowWrite};
use parking_lot::RwLock;
use std::sync::Arc;

/// Delegates to the current store.
#[derive(Debug)]
pub struct SwitchStore {
    current: RwLock<Arc<dyn RowStore>>,
}

impl SwitchStore {
    pub fn new(store: Arc<dyn RowStore>) -> SwitchStore {
        SwitchStore { current: RwLock::new(store) }
    }

    pub fn current(&self) -> Arc<dyn RowStore> {
        self.current.read().clone()
    }

    /// Replaces the inner store. Calls in progress finish on the old store.
    pub fn set(&self, store: Arc<dyn RowStore>) {
        *self.current.write() = store;
    }
}

impl RowStore for SwitchStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.current().get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        self.current().scan(start, end, each)
    }

    fn write(&self, batch: &[RowWrite]) -> Result<(), Error> {
        self.current().write(batch)
    }

    fn flush(&self) -> Result<(), Error> {
        self.current().flush()
    }

    fn backlog(&self) -> usize {
        self.current().backlog()
    }
}
