//! What tasks hold now, what each user has used, and the limits on both.

pub mod amounts;
pub mod claims;
pub mod decay;
pub mod fair_share;
pub mod ledger;
pub mod run_history;
pub mod samples;

use self::claims::TakenResources;
use self::decay::{DecayingUsage, FairShareRules, RecentUsage};
use self::ledger::UsageLedger;
use self::run_history::RunHistory;
use self::samples::{UsageSample, UsageSamples};
use super::jobs::indexed_job::IndexedJob;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::digest_writer::DigestWriter;
use crate::state::persistence::keys;
use crate::state::persistence::keys::StoreTable;
use crate::state::persistence::stored_row::{LoadError, RowKind, StoredRow, SubTable};
use crate::state::records::Person;
use lote_types::model::{AccountId, Timestamp};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Default)]
pub struct UsageAccounting {
    by_account: BTreeMap<AccountId, AccountUsage>,
    fair_share_rules: FairShareRules,
    /// For each named limit, the maximum number of tasks that may hold it at once.
    limits: BTreeMap<String, u32>,
    /// Per-user cap for each named limit, such as `gpus`.
    user_limits: BTreeMap<String, u32>,
    /// The resources in use, derived from the tasks.
    taken: TakenResources,

    /// Users whose usage rows must be written at the end of the command.
    people_changed: Vec<(AccountId, Person)>,
    /// Whether any task released resources during the current command.
    has_released: bool,
}

#[derive(Debug, Clone, Default)]
pub struct AccountUsage {
    /// Recent resource usage of each user who has or had tasks on nodes, for fair share.
    pub recent_usage: BTreeMap<Person, RecentUsage>,
    /// When each user's overdue job last started a task.
    pub overdue_starts: BTreeMap<Person, Timestamp>,
    pub run_histories: BTreeMap<Person, RunHistory>,
    pub ledger: UsageLedger,
    pub samples: UsageSamples,
}

impl UsageAccounting {
    pub fn of_account(&self, account: AccountId) -> Option<&AccountUsage> {
        self.by_account.get(&account)
    }

    pub fn accounts(&self) -> impl Iterator<Item = (&AccountId, &AccountUsage)> {
        self.by_account.iter()
    }

    /// For each named limit, the maximum number of tasks that may hold it at once.
    pub fn limits(&self) -> &BTreeMap<String, u32> {
        &self.limits
    }

    /// The per-user maximum of each limit that has one.
    pub fn user_limits(&self) -> &BTreeMap<String, u32> {
        &self.user_limits
    }

    pub fn open_account(&mut self, account: AccountId) {
        self.by_account.insert(account, AccountUsage::default());
    }

    /// Deletes the usage of an account that is removed.
    pub fn close_account(&mut self, context: &mut ApplyContext, id: AccountId) {
        let Some(account) = self.by_account.remove(&id) else { return };

        for (person, recent) in &account.recent_usage {
            if recent.used() != DecayingUsage::default() {
                context.delete(keys::recent_usage(id, person.as_deref()));
            }
        }
        for person in account.overdue_starts.keys() {
            context.delete(keys::overdue_start(id, person.as_deref()));
        }
        account.ledger.delete_rows(context, id);
        for position in account.samples.all().keys() {
            context.delete(keys::sample(id, *position));
        }
    }

    pub fn set_limit(&mut self, context: &mut ApplyContext, name: &str, max: u32) {
        self.limits.insert(name.to_owned(), max);
        context.put(keys::limit(name), &max);
    }

    /// Removes a named limit, with its per-user maximum.
    pub fn remove_limit(&mut self, context: &mut ApplyContext, name: &str) {
        if self.limits.remove(name).is_some() {
            context.delete(keys::limit(name));
            self.set_user_limit(context, name, None);
        }
    }

    /// Sets the per-user maximum of a limit; `None` removes it.
    pub fn set_user_limit(
        &mut self,
        context: &mut ApplyContext,
        name: &str,
        per_user: Option<u32>,
    ) {
        if let Some(per_user) = per_user {
            self.user_limits.insert(name.to_owned(), per_user);
            context.put(keys::user_limit(name), &per_user);
        } else if self.user_limits.remove(name).is_some() {
            context.delete(keys::user_limit(name));
        }
    }

    /// Records that an overdue job starts a task now.
    pub fn record_overdue_start(&mut self, context: &mut ApplyContext, job: &IndexedJob) {
        let Some(account) = self.by_account.get_mut(&job.record.account) else { return };
        let now = context.now;
        context.put(keys::overdue_start(job.record.account, job.owner.as_deref()), &now);
        account.overdue_starts.insert(job.owner.clone(), now);
    }

    /// Writes the rows of usage that the command has changed.
    pub fn write_changes(&mut self, context: &mut ApplyContext) {
        self.write_recent_usage(context);
        self.write_ledger_entries(context);
    }
}

/// Loaded rows that wait until the tasks are counted, which would otherwise change them.
#[derive(Default)]
pub struct PendingUsage {
    recent: Vec<(AccountId, Person, DecayingUsage)>,
    samples: Vec<(AccountId, UsageSample)>,
}

impl UsageAccounting {
    pub fn load_row(
        &mut self,
        row: &StoredRow,
        pending: &mut PendingUsage,
    ) -> Result<(), LoadError> {
        match row.kind {
            RowKind::SubTable(SubTable::FairShareRules) => self.fair_share_rules = row.decode()?,
            RowKind::SubTable(SubTable::Limit) => {
                _ = self.limits.insert(row.name()?.to_owned(), row.decode()?)
            }
            RowKind::SubTable(SubTable::UserLimit) => {
                _ = self.user_limits.insert(row.name()?.to_owned(), row.decode()?)
            }

            RowKind::Table(StoreTable::Recent) => {
                pending.recent.push((row.account, row.person()?, row.decode()?))
            }
            RowKind::Table(StoreTable::Sample) => {
                pending.samples.push((row.account, row.decode()?))
            }
            RowKind::Table(StoreTable::OverdueStart) => {
                self.account_of(row)?.overdue_starts.insert(row.person()?, row.decode()?);
            }
            RowKind::Table(StoreTable::Spent) => {
                self.account_of(row)?.ledger.load_entry(row.decode()?)
            }
            RowKind::Table(StoreTable::SpentPage) => {
                self.account_of(row)?.ledger.load_page(row.number()?, row.decode()?)
            }
            _ => return Err(row.unknown_kind()),
        }
        Ok(())
    }

    fn account_of(&mut self, row: &StoredRow) -> Result<&mut AccountUsage, LoadError> {
        self.by_account.get_mut(&row.account).ok_or_else(|| row.missing("account"))
    }

    /// Called once the tasks are counted.
    pub fn finish_loading(&mut self, pending: PendingUsage) {
        self.load_recent_usage(pending.recent);
        self.load_samples(pending.samples);
    }

    pub fn add_to_digest(&self, digest: &mut DigestWriter) {
        let UsageAccounting {
            by_account,
            fair_share_rules,
            limits,
            user_limits,
            // The invariants compare this with the tasks.
            taken: _,
            // These are empty between commands.
            people_changed: _,
            has_released: _,
        } = self;
        digest.add((fair_share_rules, limits, user_limits));

        for (id, account) in by_account {
            // The run histories are derived from the tasks that still exist.
            let AccountUsage { recent_usage, overdue_starts, ledger, samples, run_histories: _ } =
                account;
            digest.add((id, overdue_starts, ledger, samples.all()));

            for (person, recent) in recent_usage {
                if recent.used() != DecayingUsage::default() {
                    digest.add((person, recent.used()));
                }
            }
        }
    }
}
