//! Adds, replaces and deletes application packages, and checks references to them
//! (`files-and-storage.md` §8).
//!
//! The content of a package is a blob of the account's own storage, written before it is activated
//! here.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::command::PackageChange;
use crate::state::records::{ApplicationRecord, PackageRecord};
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use lote_types::model::{AccountId, ApplicationId, PackageReference, PackageVersion};
use std::collections::BTreeSet;

/// Maximum number of applications per account.
pub const APPLICATIONS_MAX: usize = 200;
/// Maximum number of packages per application.
pub const PACKAGES_MAX: usize = 40;
/// Maximum number of package references per pool or task.
pub const REFERENCES_MAX: usize = 10;

fn invalid_references(reason: String) -> Refusal {
    Refusal::new(RefusalCode::InvalidApplicationPackageReferences).because(reason)
}

impl Cluster {
    pub(in crate::state) fn change_application(
        &mut self,
        context: &mut ApplyContext,
        id: &ApplicationId,
        change: &PackageChange,
    ) -> Reply {
        match change {
            PackageChange::Activate { version, container, blob, is_default } => {
                let package = PackageRecord {
                    version: version.clone(),
                    container: container.clone(),
                    blob: blob.clone(),
                    activated: context.now,
                };
                self.activate_package(context, id, package, *is_default)
            }
            PackageChange::Delete { version } => self.delete_package(context, id, version),
            PackageChange::Settings { display_name, allow_updates, default_version } => {
                let mut record = self.find_application(context, id)?.clone();
                if let Some(Some(version)) = default_version
                    && record.package(version).is_none()
                {
                    return Err(RefusalCode::ApplicationNotFound.into());
                }

                record.display_name = display_name.clone().unwrap_or(record.display_name);
                record.allow_updates = allow_updates.unwrap_or(record.allow_updates);
                record.default_version = default_version.clone().unwrap_or(record.default_version);
                Ok(self.store_application(context, record))
            }
            PackageChange::Remove => self.remove_application(context, id),
            PackageChange::Make => {
                let record = self.existing_or_new_application(context, id)?;
                Ok(self.store_application(context, record))
            }
        }
    }

    fn find_application(
        &self,
        context: &ApplyContext,
        id: &ApplicationId,
    ) -> Result<&ApplicationRecord, Refusal> {
        let missing = || Refusal::new(RefusalCode::ApplicationNotFound);
        self.accounts.find(context.account)?.applications.get(id).ok_or_else(missing)
    }

    fn existing_or_new_application(
        &self,
        context: &ApplyContext,
        id: &ApplicationId,
    ) -> Result<ApplicationRecord, Refusal> {
        let account = self.accounts.find(context.account)?;
        match account.applications.get(id) {
            Some(record) => Ok(record.clone()),
            None if account.applications.len() >= APPLICATIONS_MAX => {
                let reason =
                    format!("the account has {APPLICATIONS_MAX} applications; delete one first");
                Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState).because(reason))
            }
            None => Ok(ApplicationRecord {
                account: context.account,
                id: id.clone(),
                version: Default::default(),
                display_name: None,
                allow_updates: true,
                default_version: None,
                packages: Vec::new(),
            }),
        }
    }

    fn activate_package(
        &mut self,
        context: &mut ApplyContext,
        id: &ApplicationId,
        package: PackageRecord,
        is_default: bool,
    ) -> Reply {
        let refuse = |reason: String| {
            Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState).because(reason))
        };

        let mut record = self.existing_or_new_application(context, id)?;
        if is_default {
            record.default_version = Some(package.version.clone());
        }

        let existing =
            record.packages.iter().position(|existing| existing.version == package.version);
        match existing {
            Some(_) if !record.allow_updates => {
                return refuse(
                    StoredMessage::PackagesNotReplaceable { id: id.as_str() }.text(context.version),
                );
            }
            Some(index) => record.packages[index] = package,
            None if record.packages.len() >= PACKAGES_MAX => {
                return refuse(format!("`{id}` has {PACKAGES_MAX} packages; delete one first"));
            }
            None => record.packages.push(package),
        }

        Ok(self.store_application(context, record))
    }

    fn delete_package(
        &mut self,
        context: &mut ApplyContext,
        id: &ApplicationId,
        version: &PackageVersion,
    ) -> Reply {
        let mut record = self.find_application(context, id)?.clone();
        if record.package(version).is_none() {
            return Err(RefusalCode::ApplicationNotFound.into());
        }
        if !record.allow_updates {
            return Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState).because(
                StoredMessage::PackagesNotDeletable { id: id.as_str() }.text(context.version),
            ));
        }

        record.packages.retain(|package| package.version != *version);
        if record.default_version.as_ref() == Some(version) {
            record.default_version = None;
        }
        Ok(self.store_application(context, record))
    }

    fn remove_application(&mut self, context: &mut ApplyContext, id: &ApplicationId) -> Reply {
        let record = self.find_application(context, id)?;
        if !record.packages.is_empty() {
            return Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState)
                .because(format!("`{id}` still has packages; delete them first")));
        }

        self.accounts.remove_application(context, id);
        Ok(CommandOutcome::Done)
    }

    fn store_application(
        &mut self,
        context: &mut ApplyContext,
        mut record: ApplicationRecord,
    ) -> CommandOutcome {
        record.version = self.next_version(context);
        let version = record.version;
        self.accounts.store_application(context, record);
        CommandOutcome::Record(version)
    }

    /// Refuses package references that are unknown, duplicated or too many.
    pub(in crate::state) fn check_packages(
        &self,
        account: AccountId,
        references: &[PackageReference],
    ) -> Result<(), Refusal> {
        if references.len() > REFERENCES_MAX {
            return Err(invalid_references(
                StoredMessage::TooManyPackageReferences {
                    count: references.len(),
                    max: REFERENCES_MAX,
                }
                .text(self.version()),
            ));
        }

        let mut variables = BTreeSet::new();
        for reference in references {
            let record = self.application(account, &reference.application);
            let record = record.ok_or_else(|| {
                invalid_references(format!("there is no application `{}`", reference.application))
            })?;

            if record.resolve_version(reference.version.as_ref()).is_none() {
                let reason = match &reference.version {
                    Some(version) => {
                        format!(
                            "application `{}` has no version `{version}`",
                            reference.application
                        )
                    }
                    None => StoredMessage::NoDefaultPackage { id: reference.application.as_str() }
                        .text(self.version()),
                };
                return Err(invalid_references(reason));
            }

            if !reference.variables().into_iter().all(|name| variables.insert(name)) {
                return Err(invalid_references(
                    StoredMessage::PackageVariableTaken { reference: &reference.to_string() }
                        .text(self.version()),
                ));
            }
        }

        Ok(())
    }

    pub fn application(
        &self,
        account: AccountId,
        id: &ApplicationId,
    ) -> Option<&ApplicationRecord> {
        self.accounts.get(&account)?.applications.get(id)
    }

    /// Applications of an account by id.
    pub fn applications(&self, account: AccountId) -> impl Iterator<Item = &ApplicationRecord> {
        self.accounts.get(&account).into_iter().flat_map(|account| account.applications.values())
    }
}
