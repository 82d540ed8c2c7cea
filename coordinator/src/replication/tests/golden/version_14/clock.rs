//! What a jump of the clock deletes.

use super::{DAY_MS, HOUR_MS, check, is_raised, new_name};
use lote_core::state::Action;
use lote_core::state::access_tokens::{AccessChange, AccessToken, Rights};
use lote_core::state::blobs::BlobAction;
use lote_core::state::testing::*;
use lote_shared::chunks::{ChunkLayout, ChunkPosition, Manifest, hash_tree};
use lote_types::model::*;
use lote_types::spec::*;

const YEAR_MS: u64 = 365 * DAY_MS;

/// One record of each kind that `apply` deletes by age: a staged block, the directories of a job's
/// preparation, an access token and a join token.
struct AgeingRecords {
    name: String,
    job: JobKey,
    join_token: TokenId,
}

impl AgeingRecords {
    fn add(w: &mut World) -> AgeingRecords {
        let name = format!("ageing-{}", new_name(w));
        stage_block(w, &name);
        let job = add_ended_job(w, &name);
        let join_token = issue_tokens(w, &name);
        AgeingRecords { name, job, join_token }
    }

    /// Applies the commands that delete old records, and checks whether these ones are left.
    #[track_caller]
    fn assert_kept(&self, w: &mut World, is_expected: bool) {
        w.ok(Action::Blob(Box::new(BlobAction::Sweep)));
        _ = w.act(Action::PreparationsRemove { job: self.job });
        issue_tokens(w, &new_name(w));

        let are_kept = [
            w.cluster.blobs().staged(ACCOUNT, &self.name, "blob").unwrap().is_some(),
            w.job_record(&self.name).preparations_removed.is_none(),
            w.cluster.access_tokens(ACCOUNT).any(|token| token.name == self.name),
            w.cluster.tokens().any(|token| token.id == self.join_token),
        ];
        assert_eq!(are_kept, [is_expected; 4]);
        check(w);
    }
}

fn stage_block(w: &mut World, container: &str) {
    let root = hash_tree::chunk_id(b"x", ChunkPosition::Whole);
    let create = BlobAction::ContainerCreate { name: container.to_owned(), metadata: Vec::new() };
    let stage = BlobAction::Stage {
        container: container.to_owned(),
        blob: "blob".to_owned(),
        id: "block".to_owned(),
        content: Manifest { length: 1, root, tree: ChunkLayout::Chunk },
    };

    for action in [create, stage] {
        w.ok(Action::Blob(Box::new(action)));
    }
}

fn add_ended_job(w: &mut World, id: &str) -> JobKey {
    let preparation = Some(Box::new(PreparationTask {
        spec: task_add("prepare").spec,
        constraints: TaskConstraints::default(),
        wait_for_success: true,
        rerun_on_reboot: true,
    }));
    let job = w.job_with(JobSpec { preparation, ..job_spec(id, "none") });
    w.tasks(id, 2);

    w.terminate(id).unwrap();
    w.obey();
    job
}

/// Issues an access token and a join token for an hour, and returns the id of the join token.
fn issue_tokens(w: &mut World, name: &str) -> TokenId {
    let number = w.log.len() as u64;
    let expires = w.cluster.clock().plus_ms(HOUR_MS);
    let access = AccessToken { number, name: name.to_owned(), rights: Rights::Read, expires };
    w.ok(Action::AccessChange { change: AccessChange::Issue(access) });

    let token = TokenId(number);
    w.ok(Action::TokenAdd {
        token,
        secret_hash: [2; 32],
        role: MemberRole::Worker,
        expires,
        uses: 1,
        note: String::new(),
    });
    token
}

/// After the raise, a leap deletes none of the records until an operator confirms it.
pub fn leap(w: &mut World) {
    let records = AgeingRecords::add(w);
    w.pass_ms(YEAR_MS);
    records.assert_kept(w, is_raised(w));

    w.ok(Action::ClockSet { to: w.cluster.clock() });
    assert_eq!(w.cluster.age_clock() == w.cluster.clock(), is_raised(w));
    records.assert_kept(w, false);
}

/// One step is taken back, one is confirmed, and one stays unconfirmed.
pub fn steps(w: &mut World) {
    let records = AgeingRecords::add(w);

    for is_taken_back in [true, false] {
        let before = w.cluster.clock();
        let after = before.plus_ms(YEAR_MS);
        w.ok(Action::ClockStep { to: after });
        records.assert_kept(w, true);

        w.ok(Action::ClockSet { to: if is_taken_back { before } else { after } });
        records.assert_kept(w, is_taken_back);
    }

    let step = Action::ClockStep { to: w.cluster.clock().plus_ms(HOUR_MS) };
    w.ok(step.clone());
    w.ok(step);
    assert_eq!(w.cluster.unconfirmed_steps_ms(), HOUR_MS);
}
