//! Which tests belong to which suite.
//!
//! * The *short* suite is the README's test command. It has the unit tests and the simulator, but
//!   only those end-to-end tests that are named here, so that it cannot grow unnoticed.
//! * *CI* adds the tests that every change has to pass. A new client test joins it by default.
//! * The *long run* has every test.
//!
//! A slow Rust test names its suite in an attribute ([`crate::ignored`]).

/// The tests of `tests/clients` in the short suite: one for each main feature.
pub const SHORT_CLIENT_TESTS: &[&str] = &[
    // Azure's workflow, with its SDKs.
    "test_workflow.py::test_the_documented_workflow",
    "test_blob.py::test_an_upload_in_blocks",
    "test_multi_instance.py::test_spec_e_m1_coordination_on_all_nodes_then_the_command_on_one",
    // Three coordinators with a failover, and chunks from peers.
    "test_demo.py::test_the_workflow_survives_the_leader",
    // Every command of the README.
    "test_manual_runs.py::test_the_first_screen",
    // Everyday work.
    "test_workstation.py::test_a_queue_from_up_to_down",
    "test_run_command.py::test_the_first_command_works",
    "test_sweeps.py::test_a_corrected_command_repairs_the_job_and_its_follower",
    "test_resources.py::test_cores_gpus_and_numbers_are_nobody_elses",
    "test_schedule_command.py::test_a_schedule_from_its_first_job_to_its_end",
    "test_shell_and_forward.py::test_a_shell_behaves_as_one_here",
    "test_executor.py::test_a_map_or_a_burst_of_submits_is_one_job_with_the_functions_name",
    "test_slurm_scripts.py::test_a_pipeline_of_three_jobs",
    "test_console_rights.py::test_what_opens_the_console_opens_nothing_else",
    // A snapshot of the user's folder.
    "test_folder_copying.py::test_a_job_gets_a_snapshot_if_the_sharing_machine_is_too_small",
    // Running a cluster.
    "test_join.py::test_two_workers_join_and_run_a_job",
    "test_run_as_submitter.py::test_who_submits_is_who_runs",
    "test_service.py::test_one_command_for_each_machine",
    "test_restart.py::test_tasks_run_on_while_the_service_is_away",
    "test_backup.py::test_backup_under_load_and_restore",
    "test_released_data.py::test_the_folder_of_a_release_opens_whole[6313fcf9]",
];

/// The tests of `tests/cluster` in the short suite.
pub const SHORT_CLUSTER_TESTS: &[&str] = &[
    "test_lost_hosts.py::test_spec_e_f3_a_host_that_is_cut_off",
    "test_folder_snapshot_results.py::test_a_training_goes_on_from_its_checkpoint_after_a_reboot",
];

/// The tests of `tests/cluster` that CI adds, and that measure time or pin their tasks to cores.
/// They run one at a time.
pub const CI_CLUSTER_TESTS_ALONE: &[&str] = &[
    "test_user_isolation.py",
    "test_small_tasks.py::test_prepared_tasks_run_once_and_store_their_results",
    "test_disk.py::test_the_only_disk_is_full",
    "test_kills.py::test_any_process_is_killed_at_random[3-4-10]",
    "test_upgrade.py::test_upgrade_from_the_last_release_under_load",
    "test_upgrade.py::test_an_older_cluster_is_upgraded_while_it_is_stopped",
];

/// The other tests of `tests/cluster` that CI adds. They mostly wait, so they run side by side.
pub const CI_CLUSTER_TESTS: &[&str] = &[
    "test_azure_names.py::test_a_program_with_built_in_names_gets_its_results",
    "test_azure_names.py::test_secrets_and_tokens_stay_where_they_belong",
    "test_azure_names.py::test_the_command_keeps_its_exit_code_and_its_jobs_get_the_earlier_variables",
    "test_azure_names.py::test_a_client_without_tunnels_finds_the_linked_storage_and_only_its_own_key",
    "test_azure_names.py::test_in_a_lab_each_proxy_serves_only_its_own",
    "test_manual_examples_in_a_lab.py::test_gpus_and_pipelines",
    "test_finished_work.py::test_ten_restarts_of_the_coordinator[small]",
    "test_finished_work.py::test_something_else_fills_the_disk[large]",
    "test_finished_work.py::test_a_temporary_worker_finishes_its_upload",
    "test_invariants.py",
    "test_logs.py",
    "test_worker_disk.py::test_only_a_task_that_needs_the_disk_runs_again[io-errors]",
    "test_worker_disk.py::test_what_a_repaired_disk_has_lost_reaches_no_result",
    "test_gpu_lending.py::test_a_forgotten_shell_is_warned_and_ended_for_a_waiting_job",
    "test_jobs_during_outages.py::test_a_worker_is_cut_off_for_more_than_the_wait",
    "test_folder_snapshots.py::test_a_result_that_a_second_machine_cannot_store_is_reported",
    "test_folder_snapshots.py::test_commands_give_the_same_files_as_on_a_shared_folder[person]",
    "test_folder_snapshots.py::test_results_wait_for_their_machine_and_belong_to_their_owner",
    "test_stored_projects.py::test_tasks_see_only_the_project_and_change_nothing_in_it[person]",
    "test_stored_projects.py::test_a_project_stays_private_and_outlives_its_worker",
    "test_stored_projects.py::test_a_file_that_a_task_only_opens_is_not_shared",
    "test_stored_projects.py::test_code_outside_a_project_is_sent",
    "test_stored_projects.py::test_a_merge_warns_about_project_files_among_its_inputs",
    "test_stored_transfers.py::test_a_cancelled_download_does_not_block_the_tasks_that_share_it",
    "test_stored_transfers.py::test_users_see_that_the_time_went_to_transfers",
    "test_task_placement.py::test_a_hint_gives_a_machine_only_what_the_user_may_read",
    "test_executor_across_machines.py::test_a_colleague_reads_no_calls_and_can_submit_from_the_folder",
    "test_executor_across_machines.py::test_a_worker_is_killed_with_its_tasks[person-apart]",
    "test_folder_snapshot_results.py::test_results_that_wait_are_shown_and_outlive_their_job",
    "test_machine_configurations.py::test_a_head_node_with_two_networks",
    "test_machine_configurations.py::test_a_task_opens_its_amd_card_and_built_in_graphics_is_no_gpu",
    "test_machine_configurations.py::test_root_of_an_unprivileged_container_serves_people",
    "test_machine_configurations.py::test_steps_and_mpi_pass_a_firewall_that_opens_their_range",
    "test_folder_snapshot_rounds.py::test_a_task_resumes_with_the_rows_and_commits_of_its_open_files",
    "test_second_machine.py::test_a_second_machine_in_two_commands[user]",
    "test_multi_user_cluster.py",
    "test_ssh_remotes.py::test_a_dangling_link_leads_to_data_on_the_remote",
    "test_remote_submissions.py::test_a_stage_in_your_folder_runs_on_a_remote_and_stays_current",
    "test_remote_submissions.py::test_a_job_runs_on_a_remote_only_if_it_names_it",
    "test_remote_submissions.py::test_a_retry_and_a_resumed_job_keep_their_remote",
    "test_remote_isolation.py",
    "test_slurm_steps.py::test_srun_and_mpirun_start_mpi[openmpi]",
    "test_slurm_steps.py::test_steps_have_their_own_gpus_and_are_cancelled_alone",
    "test_slurm_steps.py::test_only_its_owner_enters_a_job_and_is_inside_its_limits",
    "test_slurm_steps.py::test_signals_reach_the_processes_that_they_are_for",
    "test_slurm_steps.py::test_mail_is_sent_as_the_user_without_the_name_in_its_header",
    "test_rank_distribution.py::test_a_requeued_job_is_divided_anew",
    "test_rank_distribution.py::test_mpirun_starts_a_rank_on_each_core[openmpi]",
    "test_temporary_workers.py::test_a_worker_gives_its_tasks_back_and_leaves_nothing[scancel]",
];

/// The client tests that CI runs a second time, with the newest azure-batch.
pub const NEWEST_SDK_TESTS: &[&str] =
    &["test_jobs.py", "test_pools.py", "test_sign_in.py", "test_tasks.py"];

/// Name prefixes of the files and tests in `tests/clients` that only the long run has.
pub fn long_client_tests() -> impl Iterator<Item = &'static str> {
    LONG_CLIENT_TESTS.iter().copied().chain(SLOW_CLIENT_TESTS.lines())
}

/// These tests need nothing special, but CI has time only for the quicker tests of their files.
const SLOW_CLIENT_TESTS: &str = include_str!("../slow_client_tests.txt");

/// The comment above each group says why CI leaves it out.
const LONG_CLIENT_TESTS: &[&str] = &[
    // These tests transfer gigabytes.
    "test_blob_large.py",
    "test_blob_others.py",
    "test_copies_under_faults.py",
    "test_storage_command.py::test_a_large_file_continues_where_it_broke_off",
    "test_storage_command.py::test_bytes_that_are_damaged_on_their_way_are_not_stored[68157440",
    "test_disk_faults.py::test_what_comes_for_tasks_does_not_fill_the_disk",
    // This test fills a small disk five times.
    "test_volume.py::test_a_merge_reads_all_parts",
    // This test submits 31 stages.
    "test_console_pipeline.py::test_a_large_pipeline",
    // These tests each start a queue, and run a stage many times.
    "test_observed_workloads.py::test_the_other_workloads",
    "test_observed_workloads.py::test_a_stage_equals_a_fresh_run",
    // This test submits a job more than 100 times.
    "test_current_results.py::test_a_job_is_resumed_every_night",
    // These tests each start a queue whose nodes are containers.
    "test_node_docker.py",
    "test_node_image_builds.py::test_a_start_task_installs",
    "test_node_image_builds.py::test_two_workers_take_turns",
    "test_node_system_pools.py::test_a_new_image_changes",
    "test_node_system_pools.py::test_a_pool_waits_for_its_system",
    "test_node_system_pools.py::test_a_system_sees_the_pools_share",
    "test_node_system_pools.py::test_the_commands_of_the_guide",
    "test_node_system_pools.py::test_the_doctor_finds",
    // CI has other tests of the same wiring, with fewer containers or clusters.
    "test_containers.py::test_a_container_trusts_its_image_and_the_cluster[podman",
    "test_azure_nodes.py::test_tasks_get_their_files_if_the_storage_is_on_port_443",
    "test_containers.py::test_manager_preparation_and_release",
    "test_docker_settings.py::test_table_of",
    "test_mounts.py::test_only_an_accounts_own_tasks_get_its_group",
    "test_node_systems.py::test_root_builds_in_its_package",
    "test_rootless_images.py::test_an_image_is_pulled_first",
    "test_rootless_images.py::test_an_images_user_starts_and_coordinates_nodes",
    "test_rootless_images.py::test_only_a_user_other_than_root",
    // These tests send thousands of requests, or start the last release. CI has `test_accounts.py`.
    "test_account_selection.py",
    // These tests start releases.
    "test_front_ends.py::test_an_unchanged_resume_runs_nothing_after_the_upgrade",
    "test_make.py::test_the_stages_of_version_17",
    // These tests run a pipeline again after each of many changes. CI has `test_make.py`.
    "test_folder_histories.py::test_many_histories",
    "test_stored_pipeline.py::test_a_resumed_pipeline_equals_a_fresh_one",
    "test_stored_pipeline.py::test_make_exits_with_0_only_if",
    // This test needs sshfs.
    "test_folder_stages.py::test_machines_that_share_the_folder",
    // These tests each start the demo's six members, as the short suite does.
    "test_demo.py::test_a_nearly_full_disk_is_reported",
    "test_demo.py::test_ctrl_c_leaves_nothing",
    "test_demo.py::test_the_data_is_kept_on_request",
    "test_demo.py::test_the_members_stop_if_the_demo_is_killed",
    // These counts depend on the machine's load.
    "test_task_costs.py::test_a_task_needs_no_more_hand_offs",
    "test_task_costs.py::test_a_task_touches_no_more_files[files]",
    "test_task_costs.py::test_a_task_touches_no_more_files[observed]",
    // This test starts sixteen clusters.
    "test_lost_files.py::test_a_random_chunk_costs_one_file",
    // These tests start thirty clusters and more than a hundred containers.
    "test_node_system_faults.py",
    // These tests need packages, Terraform or workflow engines.
    "test_manual_examples.py::test_python",
    "test_packages.py",
    "test_terraform.py",
    "test_slurm.py::test_hydra",
    "test_slurm.py::test_parsl",
    "test_slurm.py::test_snakemake",
    "test_slurm.py::test_submitit",
    // This test simulates two hours of a cluster.
    "test_manual_examples.py::test_simulating_a_cluster",
    // These tests run a hundred command lines, each with two programs.
    "test_gnu_parallel.py",
    // These tests install Debian, and boot several machines with it.
    "test_lab_under_systemd.py",
    "test_recovery_drill.py",
    // These tests boot a kernel under qemu.
    "test_kernel_limits.py",
    "test_storage_on_nfs.py",
    crate::clients::REAL_LAB,
    // These tests run thousands of tasks.
    "test_job_command.py::test_tasks_of_an_array_are_ordinary_tasks",
    "test_manual_runs.py::test_two_thousand_frames",
    "test_pipeline.py",
    "test_resources.py::test_two_thousand_frames",
    "test_restart.py::test_kill_in_the_middle_of_a_job",
    "test_fair_share.py",
    // These tests run dozens of Python programs, each up to four times.
    "test_executor_comparison.py::test_the_other_programs",
    "test_joblib_comparison.py",
    // These tests wait for leases, grace periods or time limits.
    "test_mounts.py::test_a_task_waits_for_a_share_that_has_vanished",
    "test_counted_copies.py::test_an_upload_from_before_a_restart",
    "test_counted_copies.py::test_repair_progresses_with_a_dead_coordinator",
    "test_clock.py",
    "test_clock_steps.py",
    "test_disk_faults.py::test_a_full_disk_is_named_and_can_be_emptied",
    "test_disk_faults.py::test_a_redirected_runaway_log_is_kept_and_named",
    "test_volume.py::test_a_coordinator_does_not_start",
    "test_volume.py::test_a_full_coordinator_is_skipped",
    "test_volume.py::test_results_have_two_copies",
    "test_volume.py::test_the_next_stage",
    "test_service.py::test_a_lab_is_restored_from_a_backup_with_a_damaged_chunk",
    "test_closed_output.py::test_a_command_does_its_work_without_a_reader[upkeep]",
    "test_notes_and_reasons.py::test_a_job_on_a_silent_machine_names_it",
    "test_coordinators.py::test_of_a_coordinator_and_its_copy_only_one_runs",
    "test_reboots_and_monitoring.py::test_the_status_command",
    "test_join.py::test_a_removed_host_never_runs_what_runs_elsewhere",
    "test_leftovers.py::test_small_directories_are_packed_once_their_job_has_ended",
    "test_lost_coordinator.py::test_commands_continue_while_each_coordinator_in_turn_is_lost[stopped]",
    "test_hooks_and_recovery.py::test_multi_node_jobs_leave_a_machine_that_has_lost_the_homes[further]",
    "test_hooks_and_recovery.py::test_a_command_waits_for_the_local_worker",
    "test_scheduling.py::test_a_preemptible_task_is_warned_and_runs_again",
    "test_storage.py::test_content_without_a_file_goes_and_what_is_met_again_stays",
    "test_storage.py::test_the_space_of_deleted_files_is_freed_on_request",
    "test_unauthenticated_connections.py::test_who_has_no_key_is_refused_before_anything_is_read",
    "test_workflow_commands.py::test_a_formula",
    "test_workflow_commands.py::test_a_large_pool",
    "test_workflow_commands.py::test_a_package_beyond_the_limit",
    // These tests take 20 to 100 s each, and CI has shorter ones for the same features.
    "test_broken_machines.py::test_the_status_names_a_keeper_that_does_not_answer",
    "test_counted_copies.py::test_empty_files_and_a_shared_folder_are_no_copies",
    "test_counted_copies.py::test_files_on_dead_coordinators",
    "test_folder_copying.py::test_a_silent_machine_is_named",
    "test_make_pipeline.py",
    "test_node_image_builds.py::test_nodes_share_a_build",
    "test_node_systems.py::test_tasks_use_what_their_own_start_task_has_installed",
    "test_sbatch_parity.py::test_both_commands_give_the_same_result",
    "test_stored_snapshots.py::test_a_refused_snapshot_takes_no_room",
    "test_stored_snapshots.py::test_freeing_the_storage",
    // CI follows the same page in a lab.
    "test_manual_examples.py::test_a_pipeline_on_stored_files",
    // A browser keeps a core busy. CI runs a few quicker tests of the console.
    "test_console.py",
    "test_console_applications.py",
    "test_console_copy.py",
    "test_console_forms.py",
    "test_console_inputs.py",
    "test_console_jobs.py",
    "test_console_layout.py",
    "test_console_results.py",
    "test_console_run_again.py",
    "test_console_tasks.py",
    "test_console_timeline.py",
    "test_console_usage.py",
    "test_console_actions.py::test_files",
    "test_console_actions.py::test_pools",
    "test_console_actions.py::test_the_cluster",
    "test_console_buttons.py::test_one_task_one_group",
    "test_console_buttons.py::test_two_users",
    "test_console_buttons.py::test_files",
    "test_console_buttons.py::test_tokens",
    "test_console_pipeline.py::test_five_stages",
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::root;

    /// CI leaves the short suite's tests out by their prefixes. A second test with the same prefix
    /// would run in neither suite.
    #[test]
    fn each_client_test_of_the_short_suite_is_the_only_one_with_its_prefix() {
        for test in SHORT_CLIENT_TESTS {
            assert_eq!(count_functions(test), 1, "{test}");
        }
    }

    /// A renamed test would return to CI unnoticed.
    #[test]
    fn each_slow_client_test_exists() {
        for test in SLOW_CLIENT_TESTS.lines() {
            assert_ne!(count_functions(test), 0, "{test}");
        }
    }

    /// How many functions of `tests/clients` a prefix selects.
    fn count_functions(prefix: &str) -> usize {
        let (file, name) = prefix.split_once("::").unwrap_or((prefix, "test_"));
        let function = name.split('[').next().unwrap();
        let text = std::fs::read_to_string(root().join("tests/clients").join(file)).unwrap();
        text.matches(&format!("def {function}")).count()
    }
}
