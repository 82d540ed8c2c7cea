//! Selects the tests of the gate, the short test suite. The long run has all tests.
//!
//! The gate keeps some tests of every kind, and every test that the conformance page names. The gate has to end within
//! 15 minutes on two cores.

/// Substrings of the names of the unit tests and simulations that the short suite (the gate) skips.
pub const LONG_UNIT_TESTS: &[&str] = &[
    "random_histories_reach_",
    "damage_is_harmless_or_refused_and_what_is_refused_can_be_recovered",
    "three_members_outlive_damage_and_older_copies",
    // The short suite still runs the even seeds.
    "odd_seeds_are_clean",
    "seeds_5_to_8_finish_10_000_tasks",
];

/// Name prefixes of the files and tests in `tests/clients` that the short suite (the gate) skips.
pub const LONG_CLIENT_TESTS: &[&str] = &[
    // These tests transfer gigabytes.
    "test_blob_large.py",
    "test_blob_others.py",
    "test_storage_command.py::test_a_large_file_continues_where_it_broke_off",
    "test_hosts_as_they_are.py::test_what_comes_for_tasks_does_not_fill_the_disk",
    // These tests need packages, Terraform or workflow engines.
    "test_manual_examples.py::test_python",
    "test_packages.py",
    "test_terraform.py",
    "test_slurm.py::test_hydra",
    "test_slurm.py::test_parsl",
    "test_slurm.py::test_snakemake",
    "test_slurm.py::test_submitit",
    // These tests boot a kernel under qemu.
    "test_kernel_limits.py",
    crate::clients::REAL_LAB,
    // These tests run thousands of tasks.
    "test_job_command.py::test_tasks_of_an_array_are_ordinary_tasks",
    "test_manual_runs.py::test_two_thousand_frames",
    "test_pipeline.py",
    "test_resources.py::test_two_thousand_frames",
    "test_restart.py::test_kill_in_the_middle_of_a_job",
    "test_turns.py",
    // These tests wait for leases, grace periods or time limits.
    "test_clock.py",
    "test_coordinators.py::test_of_a_coordinator_and_its_copy_only_one_runs",
    "test_host_care.py::test_the_status_command",
    "test_join.py::test_a_removed_host_never_runs_what_runs_elsewhere",
    "test_leftovers.py::test_small_directories_are_packed_once_their_job_has_ended",
    "test_lost_coordinator.py::test_commands_continue_while_each_coordinator_in_turn_is_lost[stopped]",
    "test_operating.py::test_a_command_waits_for_the_local_worker",
    "test_scheduling.py::test_a_preemptible_task_is_warned_and_runs_again",
    "test_storage.py::test_content_without_a_file_goes_and_what_is_met_again_stays",
    "test_storage.py::test_the_space_of_deleted_files_is_freed_on_request",
    "test_strangers.py::test_who_has_no_key_is_refused_before_anything_is_read",
    // A browser keeps a core busy. The console's other tests are in the short suite.
    "test_console.py",
    "test_console_forms.py",
    "test_console_inputs.py",
    "test_console_looks.py",
    "test_console_results.py",
    "test_console_timeline.py",
    "test_console_usage.py",
    "test_console_actions.py::test_files",
    "test_console_actions.py::test_pools",
    "test_console_actions.py::test_the_cluster",
    "test_console_tasks.py::test_logs_go_on_after_the_coordinator_was_away",
];

/// The tests that the short suite (the gate) runs a second time, with the newest azure-batch.
pub const NEWEST_SDK_TESTS: [&str; 4] = ["test_jobs.py", "test_pools.py", "test_sign_in.py", "test_tasks.py"];

/// The tests of `tests/cluster` that the short suite (the gate) runs.
pub const CLUSTER_TESTS: [&str; 31] = [
    "test_apart.py",
    "test_disk.py::test_the_only_disk_is_full",
    "test_doctor.py::test_a_sound_lab_passes_for_a_person_and_for_the_operator",
    "test_examples.py::test_gpus_pipeline_and_output",
    "test_fault_table.py::test_every_kind_of_job_ends_truthfully[shutdown_by_systemd]",
    "test_invariants.py",
    "test_kills.py::test_any_process_is_killed_at_random",
    "test_lending.py::test_a_forgotten_shell_is_warned_and_ended_for_a_waiting_job",
    "test_lost_hosts.py::test_spec_e_f3_a_host_that_is_cut_off",
    "test_running_jobs.py::test_a_worker_is_cut_off_for_more_than_the_wait",
    "test_folder.py",
    "test_functions.py::test_a_colleague_reads_no_calls_and_can_submit_from_the_folder",
    "test_functions.py::test_a_worker_is_killed_with_its_tasks[person-apart]",
    "test_functions.py::test_everyday_calls",
    "test_results.py::test_a_training_goes_on_from_its_checkpoint_after_a_reboot",
    "test_results.py::test_a_training_goes_on_elsewhere_and_a_late_machine_replaces_nothing",
    "test_results.py::test_results_that_wait_are_shown_and_outlive_their_job",
    "test_results.py::test_slurms_commands_name_a_conflict_and_a_failure_shows_no_file_of_the_worker",
    "test_odd_machines.py::test_a_head_node_with_two_networks",
    "test_odd_machines.py::test_a_task_opens_its_amd_card_and_built_in_graphics_is_no_gpu",
    "test_odd_machines.py::test_gpus_follow_a_driver_that_comes_late_and_breaks",
    "test_odd_machines.py::test_libpmix_is_found_or_its_lack_is_named",
    "test_odd_machines.py::test_locked_memory_is_lowered_only_by_name",
    "test_odd_machines.py::test_root_of_an_unprivileged_container_serves_people",
    "test_odd_machines.py::test_steps_and_mpi_pass_a_firewall_that_opens_their_range",
    "test_yardstick.py",
    "test_second_machine.py::test_a_second_machine_in_two_commands",
    "test_sharing.py",
    "test_slurm_steps.py",
    "test_unequal_parts.py",
    "test_upgrade.py::test_upgrade_from_the_last_release_under_load[7732dae]",
];
