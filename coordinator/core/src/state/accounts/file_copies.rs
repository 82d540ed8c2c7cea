//! How many coordinators store the files of an account.

use crate::state::Cluster;
use lote_types::model::AccountId;

impl Cluster {
    pub fn default_copies(&self) -> u8 {
        crate::state::blobs::copies::default_copies(self.staying().count(), self.version())
    }

    pub fn copies(&self, account: AccountId) -> u8 {
        self.blobs().requested_copies(account).unwrap_or_else(|| self.default_copies())
    }
}
