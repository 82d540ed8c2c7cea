//! An operator's changes in another account, and the new rows of an account.

use super::{is_raised, new_name, row_count};
use lote_core::state::Action;
use lote_core::state::audit::{AuditActor, AuditedChange};
use lote_core::state::command::KeyChange;
use lote_core::state::keys::StoreTable;
use lote_core::state::testing::*;

/// The audit log can name the operator only after the raise.
pub fn operator_in_audit_log(w: &mut World) {
    let name = new_name(w);
    let account = w.account(&name);
    let deed = Box::new(AuditedChange {
        agent: AuditActor::Operator,
        action: "add key".to_owned(),
        object: name,
    });
    let action = Box::new(Action::AccountKeys { change: KeyChange::Add(b"new".to_vec()) });

    assert_eq!(w.act_as(account, Action::By { deed, action }).is_ok(), is_raised(w));
    assert_eq!(row_count(w, StoreTable::Audit), usize::from(is_raised(w)));
}

/// A removed account leaves neither its quota nor its old keys.
pub fn removal(w: &mut World) {
    let new_rows = |w: &World| {
        [StoreTable::CoreQuota, StoreTable::RemovedKeys].map(|table| row_count(w, table))
    };
    let name = new_name(w);
    let account = w.account(&name);

    assert_eq!(w.act_as(account, Action::CoreQuotaSet { cores: Some(4) }).is_ok(), is_raised(w));
    for change in [KeyChange::Add(b"new".to_vec()), KeyChange::Remove(b"new".to_vec())] {
        w.act_as(account, Action::AccountKeys { change }).unwrap();
    }
    assert_eq!(new_rows(w), [usize::from(is_raised(w)); 2]);

    w.ok(Action::AccountRemove { name });
    assert_eq!(new_rows(w), [0, 0]);
}
