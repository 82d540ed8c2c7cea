//! Accounts, and who may use them: keys, tokens, users, certificates and applications, with the
//! audit log of their changes.

pub mod access;
pub mod audit;
pub mod certificates;
pub mod people;

use self::access::{AccessToken, CredentialHistory};
use self::audit::AuditIndex;
use self::certificates::Certificate;
use self::people::PersonRecord;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster_version::ClusterVersion;
use crate::state::command::KeyChange;
use crate::state::events::StateEvent;
use crate::state::persistence::keys;
use crate::state::persistence::keys::StoreTable;
use crate::state::persistence::stored_row::{LoadError, RowKind, StoredRow, SubTable};
use crate::state::records::{AccountRecord, ApplicationRecord, remember};
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use lote_types::model::{AccountId, ApplicationId};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const KEYS_MAX: usize = 2;

#[derive(Debug, Clone, Default)]
pub struct Accounts {
    by_id: BTreeMap<AccountId, IndexedAccount>,
    /// How long accounts keep jobs that have ended, in milliseconds.
    retentions: BTreeMap<AccountId, u64>,
    /// The accounts that the operator has declared their own.
    own_accounts: BTreeSet<AccountId>,
    /// The record of each known user, by user name.
    people: BTreeMap<String, PersonRecord>,
    audit: AuditIndex,
}

#[derive(Debug, Clone)]
pub struct IndexedAccount {
    pub record: AccountRecord,
    /// The keys that were removed, newest first. They grant nothing.
    pub removed_keys: Vec<Vec<u8>>,
    pub credential_history: Option<CredentialHistory>,
    pub core_quota: Option<u32>,
    pub applications: BTreeMap<ApplicationId, ApplicationRecord>,
    /// Access tokens by number.
    pub tokens: BTreeMap<u64, AccessToken>,
    /// Names of the operating-system users who may use the account.
    pub users: BTreeSet<String>,
    /// Certificates by thumbprint.
    pub certificates: BTreeMap<String, Certificate>,
}

impl IndexedAccount {
    fn new(record: AccountRecord) -> IndexedAccount {
        IndexedAccount {
            record,
            removed_keys: Vec::new(),
            credential_history: None,
            core_quota: None,
            applications: BTreeMap::new(),
            tokens: BTreeMap::new(),
            users: BTreeSet::new(),
            certificates: BTreeMap::new(),
        }
    }
}

impl Accounts {
    pub fn get(&self, id: &AccountId) -> Option<&IndexedAccount> {
        self.by_id.get(id)
    }

    /// The account, or the refusal of a command that names a missing one.
    pub fn find(&self, id: AccountId) -> Result<&IndexedAccount, Refusal> {
        self.by_id.get(&id).ok_or_else(|| Refusal::new(RefusalCode::AccountNotFound))
    }

    fn account_mut(&mut self, id: AccountId) -> Result<&mut IndexedAccount, Refusal> {
        self.by_id.get_mut(&id).ok_or_else(|| Refusal::new(RefusalCode::AccountNotFound))
    }

    /// The accounts, oldest first.
    pub fn records(&self) -> impl Iterator<Item = (AccountId, &AccountRecord)> {
        self.by_id.iter().map(|(id, account)| (*id, &account.record))
    }

    pub fn ids(&self) -> impl Iterator<Item = AccountId> {
        self.by_id.keys().copied()
    }

    pub fn retentions(&self) -> impl Iterator<Item = (AccountId, u64)> {
        self.retentions.iter().map(|(account, keep_ms)| (*account, *keep_ms))
    }

    pub fn is_declared_own(&self, id: AccountId) -> bool {
        self.own_accounts.contains(&id)
    }

    pub fn add(&mut self, context: &mut ApplyContext, id: AccountId, record: AccountRecord) {
        context.put(keys::account(id), &record);
        self.by_id.insert(id, IndexedAccount::new(record));
        context.event(StateEvent::MembersChanged);
    }

    /// Removes an account that has no applications, with all its rows.
    pub fn remove(
        &mut self,
        context: &mut ApplyContext,
        id: AccountId,
        delete_usage: impl FnOnce(&mut ApplyContext),
    ) {
        let Some(account) = self.by_id.remove(&id) else { return };

        for number in account.tokens.keys() {
            context.delete(keys::access_token(id, *number));
        }
        for user in &account.users {
            context.delete(keys::account_user(id, user));
        }
        self.set_retention(context, id, None);
        self.declare_own(context, id, false);
        for thumbprint in account.certificates.keys() {
            context.delete(keys::certificate(id, thumbprint));
        }

        delete_usage(context);

        if account.core_quota.is_some() {
            context.delete(keys::core_quota(id));
        }
        if account.credential_history.is_some() {
            context.delete(keys::credential_history(id));
        }
        if !account.removed_keys.is_empty() {
            context.delete(keys::removed_keys(id));
        }
        context.delete(keys::account(id));
    }

    pub fn change_keys(&mut self, context: &mut ApplyContext, change: &KeyChange) -> Reply {
        let id = context.account;
        let refuse = |reason: String| {
            Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState).because(reason))
        };

        let record = &mut self.account_mut(id)?.record;
        match change {
            KeyChange::Add(key) if record.keys.contains(key) => return Ok(CommandOutcome::Done),
            KeyChange::Add(_) if record.keys.len() >= KEYS_MAX => {
                return refuse(StoredMessage::TooManyKeys.text(context.version));
            }
            KeyChange::Add(key) => record.keys.insert(0, key.clone()),
            KeyChange::Remove(key) if !record.keys.contains(key) => {
                return Ok(CommandOutcome::Done);
            }
            KeyChange::Remove(_) if record.keys.len() < KEYS_MAX => {
                return refuse(StoredMessage::OnlyKey.text(context.version));
            }
            KeyChange::Remove(key) => record.keys.retain(|known| known != key),
        }

        context.put(keys::account(id), &*record);
        match change {
            KeyChange::Remove(key) => self.remember_removed_key(context, key),
            KeyChange::Add(_) if context.version >= ClusterVersion::V19 => {
                let now = context.now;
                self.change_credential_history(context, |history| history.key_added = Some(now));
            }
            KeyChange::Add(_) => {}
        }
        Ok(CommandOutcome::Done)
    }

    fn remember_removed_key(&mut self, context: &mut ApplyContext, key: &[u8]) {
        let id = context.account;
        if context.version >= since::URL_HISTORY
            && let Some(account) = self.by_id.get_mut(&id)
        {
            remember(&mut account.removed_keys, key.to_vec(), context.version);
            context.put(keys::removed_keys(id), &account.removed_keys);
        }
    }

    /// Changes the history of the command's account.
    fn change_credential_history(
        &mut self,
        context: &mut ApplyContext,
        change: impl FnOnce(&mut CredentialHistory),
    ) {
        let id = context.account;
        if let Some(account) = self.by_id.get_mut(&id) {
            let history = account.credential_history.get_or_insert_default();
            change(history);
            context.put(keys::credential_history(id), &*history);
        }
    }

    pub fn set_core_quota(&mut self, context: &mut ApplyContext, cores: Option<u32>) -> Reply {
        let account = context.account;
        self.account_mut(account)?.core_quota = cores;
        match cores {
            Some(cores) => context.put(keys::core_quota(account), &cores),
            None => context.delete(keys::core_quota(account)),
        }

        // The allocator must look again, as it does when the hosts' capacity changes.
        context.event(StateEvent::HostsChanged);
        Ok(CommandOutcome::Done)
    }

    /// Sets how long the account keeps ended jobs; `None` keeps them for ever.
    pub fn set_retention(
        &mut self,
        context: &mut ApplyContext,
        id: AccountId,
        keep_ms: Option<u64>,
    ) {
        if let Some(keep_ms) = keep_ms {
            self.retentions.insert(id, keep_ms);
            context.put(keys::retention(id), &keep_ms);
        } else if self.retentions.remove(&id).is_some() {
            context.delete(keys::retention(id));
        }
    }

    /// Declares the account to be the operator's own, or withdraws that.
    pub fn declare_own(&mut self, context: &mut ApplyContext, id: AccountId, is_own: bool) {
        if is_own {
            self.own_accounts.insert(id);
            context.put(keys::own_account(id), &id);
        } else if self.own_accounts.remove(&id) {
            context.delete(keys::own_account(id));
        }
    }

    pub fn store_application(&mut self, context: &mut ApplyContext, record: ApplicationRecord) {
        if let Some(account) = self.by_id.get_mut(&record.account) {
            context.put(keys::application(record.account, &record.id), &record);
            account.applications.insert(record.id.clone(), record);
        }
    }

    /// Removes an application of the command's account.
    pub fn remove_application(&mut self, context: &mut ApplyContext, id: &ApplicationId) {
        if let Some(account) = self.by_id.get_mut(&context.account) {
            context.delete(keys::application(context.account, id));
            account.applications.remove(id);
        }
    }

    pub fn load_row(&mut self, row: &StoredRow) -> Result<(), LoadError> {
        match row.kind {
            RowKind::Table(StoreTable::Account) => {
                self.by_id.insert(AccountId(row.number()?), IndexedAccount::new(row.decode()?));
            }
            RowKind::Table(StoreTable::Person) => {
                self.people.insert(row.name()?.to_owned(), row.decode()?);
            }
            RowKind::Table(StoreTable::Audit) => {
                self.audit.push(u64::from_be_bytes(row.key_bytes()?), row.decode()?);
            }
            RowKind::SubTable(SubTable::Retention) => {
                self.retentions.insert(AccountId(row.number()?), row.decode()?);
            }
            RowKind::SubTable(SubTable::OwnAccount) => _ = self.own_accounts.insert(row.decode()?),
            _ => self.load_part_of_account(row)?,
        }
        Ok(())
    }

    /// An account's own row comes before those of its parts.
    fn load_part_of_account(&mut self, row: &StoredRow) -> Result<(), LoadError> {
        let RowKind::Table(table) = row.kind else { return Err(row.unknown_kind()) };
        let account = self.by_id.get_mut(&row.account).ok_or_else(|| row.missing("account"))?;

        match table {
            StoreTable::CoreQuota => account.core_quota = Some(row.decode()?),
            StoreTable::CredentialHistory => account.credential_history = Some(row.decode()?),
            StoreTable::RemovedKeys => account.removed_keys = row.decode()?,
            StoreTable::AccountUser => _ = account.users.insert(row.name()?.to_owned()),
            StoreTable::AccessToken => {
                let token: AccessToken = row.decode()?;
                account.tokens.insert(token.number, token);
            }
            StoreTable::Certificate => {
                let certificate: Certificate = row.decode()?;
                account.certificates.insert(certificate.thumbprint.clone(), certificate);
            }
            StoreTable::Application => {
                let application: ApplicationRecord = row.decode()?;
                account.applications.insert(application.id.clone(), application);
            }
            _ => return Err(row.unknown_kind()),
        }
        Ok(())
    }
}
