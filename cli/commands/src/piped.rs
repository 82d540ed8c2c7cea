//! The lines that keep their released wording in a pipe. Each entry has the wording for a terminal
//! first; the second one must not change.

lote_terminal::wordings! {
    administers_cluster: "administers the cluster", "runs the cluster";
    account_granted(user, name):
        "{user} can now use account {name} by setting LOTE_ACCOUNT={name}",
        "{user} can use account {name}, with LOTE_ACCOUNT={name}";
    account_withdrawn(user, name):
        "{user} can no longer use account {name} without the account's key",
        "{user} can no longer use account {name} without its key";
    account_removed(name): "account {name} has been removed", "account {name} is removed";
    key_removed(id): "key {id} has been removed", "key {id} is removed";
    account_created(name, folder):
        "created account {name}; give the folder {folder} to the users of the account",
        "account {name} is there; its users need {folder}";

    token_revoked(name): "token {name} has been revoked", "token {name} is revoked";

    user_heading: "USER", "PERSON";
    recent_usage_heading: "RECENT CORE HOURS", "CORE HOURS LATELY";
    fairshare_weights(half_life_hours, gpu_cores):
        "the weight of past usage is halved every {half_life_hours} hours, and one GPU counts as \
         {gpu_cores} cores",
        "half of what people used is forgotten after {half_life_hours} hours, and a GPU counts as \
         {gpu_cores} cores";

    no_snapshots(reason):
        "cannot run tasks in folder snapshots: {reason}", "no snapshots: {reason}";
    reboot_waiting: "waiting until the machine is idle", "waits until the machine is idle";
    reboot_in_progress: "in progress", "under way";
    host_rebooting(host):
        "{host} is rebooting, and will accept tasks again when it is back",
        "{host} reboots now, and gets tasks again when it is back";
    host_will_reboot(host, tasks, resume_command):
        "{host} accepts no new tasks, and will reboot when its running tasks ({tasks} at present) \
         have finished; `{resume_command}` cancels the reboot",
        "{host} gets no more tasks, and reboots when its {tasks} task(s) have ended; \
         `{resume_command}` takes that back";
    host_rebooted(host):
        "{host} has rebooted and is accepting tasks again",
        "{host} has rebooted, and gets tasks again";
    host_rebooted_but_drained(host, reason):
        "{host} has rebooted, but is drained for another reason: {reason}",
        "{host} has rebooted, and has another drain: {reason}";

    no_tasks_waiting: "no tasks are waiting", "no task waits";
    no_other_tasks_waiting: "no other tasks are waiting", "no other task waits";
    wait_reason_heading: "REASON FOR WAITING", "WAITS BECAUSE";
    assigned_tasks(assigned):
        "tasks that are assigned to a node and about to start: {assigned}",
        "{assigned} more are with their nodes, which will start them";
    can_never_start: "can never start", "waits for ever";
    wait_reason_label: "reason for waiting", "waits because";
    current_usage(usage): "current usage on {usage}", "uses on {usage}";
    large_inputs(files, bytes):
        "large input files: {files} ({bytes} bytes)", "takes {files} large files, {bytes} bytes";
    no_node_has_inputs:
        "no node of the pool is known to have a copy of these files",
        "no node of the pool is known to hold any of it";
    input_holder_heading: "NODE WITH A COPY", "NODE THAT HOLDS OF IT";
    cannot_get_nodes(reason): "cannot get nodes: {reason}", "gets no nodes: {reason}";
    formula_evaluated_label: "formula last evaluated", "formula ran";
    formula_result_label: "result", "came to";
    formula_error_label: "error", "failed";
    next_evaluation_label: "next evaluation", "runs next";
    accepts_tasks_heading: "ACCEPTS TASKS", "TAKES TASKS";
    scheduler_instance_label: "scheduler instance number", "group generation";
    scheduler_restarts_label:
        "scheduler restarts in the last minute", "restarts in the last minute";
    scheduler_backoff_label: "scheduler is waiting to restart", "waits for its back-off";
    scheduler_failure_label: "last scheduler failure", "last failure";
    uncommitted_changes_label: "state changes not yet committed", "proposals in flight";
    scheduler_assignments_label:
        "tasks assigned since the scheduler started", "tasks assigned by this generation";
    accepts_tasks_label: "accepts tasks", "takes tasks";
    node_has_no_tasks: "the node has no tasks", "it holds no task";

    total_limit_set(total, name):
        "at most {total} tasks may use `{name}` at a time",
        "{total} tasks may have `{name}` at a time";
    user_limit_set(name, per_user):
        "the limit `{name}` is now {per_user} for each user",
        "each person may have {per_user} of `{name}` at a time";
    user_limit_removed(name):
        "`{name}` is no longer limited per user", "each person may have all of `{name}`";
    maximum_heading: "MAXIMUM", "MOST";
    per_user_heading: "PER USER", "EACH PERSON";
    limit_removed(name): "limit {name} has been removed", "limit {name} is removed";

    drain_planned(host, time, resume_command):
        "{host} will be drained at {time}; `{resume_command}` cancels this",
        "{host} is drained at {time}; `{resume_command}` takes that back";
    host_draining(host, busy_nodes):
        "{host} accepts no new tasks, but tasks are still running on {busy_nodes} of its nodes; \
         `lote host list` shows when it is drained",
        "{host} gets no more tasks; {busy_nodes} of its nodes still run some, and `lote host list` \
         shows when it is drained";
    host_drained(host, resume_command):
        "{host} is drained; `{resume_command}` lets it accept tasks again",
        "{host} is drained; `{resume_command}` gives it tasks again";
    host_resumed(host): "{host} is accepting tasks again", "{host} gets tasks again";
    chunks_to_copy(count):
        "{count} chunks of stored files", "{count} chunks that lie on too few others";
    uncounted_chunks_to_copy: "its chunks of stored files", "chunks that lie on too few others";
    coordinator_leaving(host, peer, chunks):
        "{host} ({peer}) is leaving the cluster. Before it can leave, {chunks} must be copied to \
         other coordinators, and any coordinator that replaces it as a voter must catch up. Keep \
         {host} running until `lote host list` on another coordinator no longer shows it",
        "{host} ({peer}) is leaving, and has to run until it is out, which `lote host list` of \
         another coordinator shows: {chunks} are copied to others first, and one that is to vote \
         in its place has to have caught up";
    host_giving_up_nodes(host, nodes):
        "{host} is draining, and will be removed once its nodes have stopped ({nodes} left)",
        "{host} is draining, and has {nodes} nodes to give up before it can be removed";
    polled_limits: "polled", "meter";
    worker_removed(host, peer):
        "{host} ({peer}) has been removed; its tasks will restart on other machines when the \
         worker's lease expires",
        "{host} ({peer}) is removed; what it ran starts elsewhere when its lease is over";
    host_removed(host, peer): "{host} ({peer}) has been removed", "{host} ({peer}) is removed";
    lease_shortened(lease, longest):
        "the lease is {lease}; some workers may still hold an earlier lease of {longest}",
        "the lease is {lease}; a worker may still hold one of {longest}";
    host_trusted(host):
        "users of {host} can use the cluster under their own names; the administrator of {host} \
         can act as any of them",
        "users of {host} can use the cluster under their own names; its administrator can use it \
         under each of them";

    node_disabled: "accepts no new tasks", "gets no tasks";
    node_enabled: "is accepting tasks again", "gets tasks again";
    node_rebooting: "is restarting", "starts anew";
    node_reimaging: "is being wiped and restarted", "is wiped and starts anew";
    node_deallocating: "is being deallocated", "is deallocated";
    node_starting: "is starting", "starts again";

    access_revoked(user, logins, schedules, jobs, containers):
        "{user} can no longer sign in. Logins revoked: {logins}. Schedules ended: {schedules}. \
         Jobs cancelled: {jobs}. Storage containers whose download links were revoked: \
         {containers}",
        "{user} is shut out. Ended: logins {logins}, schedules {schedules}, jobs {jobs}, \
         containers' links {containers}";
    unfinished_jobs_heading: "UNFINISHED JOBS", "OPEN JOBS";

    role_not_responding(role): "{role}, not responding", "{role}, silent";
    no_response(silence): "no response for {silence}", "silent for {silence}";
    soon_lost(silence, time_left):
        "no response for {silence}, will be marked lost in {time_left}",
        "silent for {silence}, lost in {time_left}";

    peak_memory_heading: "PEAK MEMORY", "MOST MEMORY";

    package_added(package): "{package} has been added and is ready to use", "{package} can be used";
    deleted(name): "{name} has been deleted", "{name} is deleted";
    application_updated(name): "{name} has been updated", "{name} is changed";

    job_already_ended: "had already ended", "had ended already";
    job_cancelled: "is being cancelled", "ends";
    job_held:
        "is on hold and will not start any more tasks until you run `lote job release`",
        "starts no more tasks; `lote job release` lets it continue";
    no_jobs_to_cancel: "there are no jobs to cancel", "no job is left to end";
    job_released(job): "job {job} has been released", "job {job} is released";
    no_restored_jobs_held:
        "no jobs are on hold because of a restore", "no job is held since a restore";
    tasks_cancelled(count, job):
        "cancelling {count} of the tasks of job {job}", "{count} task(s) of job {job} end";

    retention_set(period):
        "jobs are deleted {period} after they end, except those that are marked with --keep",
        "jobs are deleted {period} after their end, but for those with --keep";

    retry_hint(job): "`lote job wait {job}` shows the progress", "`lote job wait {job}` follows it";
    retry_started(job, tasks, hint):
        "job {job}: retrying {tasks} of its tasks; {hint}",
        "job {job}: {tasks} task(s) run again; {hint}";

    job_updated(job): "job {job} has been updated", "job {job} is changed";

    signal_sent(count, label):
        "sent the signal to {count} of the tasks of job {label}",
        "{count} of the tasks of job {label} got the signal";

    signed_in(user, expiry):
        "you are signed in as {user} until {expiry}; `lote logout` signs you out",
        "you are {user} until {expiry}; `lote logout` forgets it";
    logins_revoked(ended):
        "revoked {ended} of your logins for other machines",
        "{ended} logins of yours for other machines have ended";
    signed_out: "you are signed out on this machine", "the login is forgotten here";
    no_saved_login: "there is no saved login on this machine", "there was no login here";
    unix_login: "your Unix login on this machine", "the word of this machine";
    current_identity(endpoint, identity, method_text):
        "signed in to {endpoint} as {identity}, using {method_text}",
        "{identity}, by {method_text}, at {endpoint}";

    nodes_being_deleted: "being deleted", "given up";
    pool_on_each_machine(pool):
        "pool {pool} will have one node on each machine; `lote pool list` shows the current number \
         of nodes",
        "pool {pool} gets a node on each machine; `lote pool list` shows how many it has";
    pool_resizing(pool, target):
        "pool {pool} has a target size of {target}; `lote pool list` shows the current number of \
         nodes",
        "pool {pool} gets {target} node(s); `lote pool list` shows how many it has";
    pool_ready(pool, target):
        "pool {pool} is ready (nodes: {target})", "pool {pool} has {target} node(s)";
    pool_ready_without_nodes(pool):
        "pool {pool} is ready, and has no nodes at present", "pool {pool} has 0 node(s)";

    default_cut_off_rule:
        "run (jobs from signed-in users and Slurm commands), stop (all other jobs)",
        "run for people and Slurm's commands, stop for others";
    time_limit_max_label: "maximum time limit:", "longest time limit:";
    memory_per_core_label: "default memory per core:", "memory for a core:";
    cores_per_gpu_label: "cores reserved per idle GPU:", "cores kept per GPU:";
    overdue_label: "a waiting job goes first after:", "overdue after:";
    cut_off_label: "tasks of a disconnected worker:", "if cut off:";
    worker_wait_label: "wait for a disconnected worker:", "wait for a machine:";
    lending_label: "preemptible tasks may exceed limits:", "lends:";
    idle_gpus_label: "reclaim idle GPUs after:", "reclaims idle GPUs:";

    schedule_disabled:
        "is disabled and will not create jobs until you run `lote schedule enable`",
        "creates no more jobs; `lote schedule enable` lets it continue";
    schedule_enabled: "is enabled and will create jobs again", "creates jobs again";
    schedule_ended:
        "is being ended, and its running job is being cancelled",
        "ends, and its running job with it";
    latest_output_hint(job):
        "; `lote logs {job}` shows the output of its latest job",
        "; `lote job cat {job}` shows what its latest job writes";
    no_next_job: "will not create any more jobs", "creates no more jobs";
    next_job(time): "will create its next job {time}", "creates its next job {time}";

    skipped_as_unchanged: "skipped as unchanged", "were the same already";

    container_deleted(location, count):
        "deleted container {location} and its files ({count} in total)",
        "deleted container {location} with {count} file(s)";
    files_deleted(count): "files deleted: {count}", "deleted {count} file(s)";
    links_revoked(container):
        "revoked all links to files in `{container}`",
        "no link to a file of `{container}` works any longer";

    stored_chunks(count, size, copies, noun, target, ratio):
        "chunks   {count}, {size}, each stored on {copies} {noun} (target: {target}); \
         deduplication ratio {ratio}",
        "chunks   {count}, {size}, on {copies} {noun} each ({target} wanted); deduplication \
         {ratio}";
    unused_chunks(count, size):
        "unused   {count} chunks, {size}, which will be deleted after a grace period",
        "unused   {count}, {size}, removed after the grace period";
    chunk_problems(under_replicated, lost, damaged, caveat):
        "problems {under_replicated} chunks with too few copies, {lost} lost, {damaged} corrupt \
         and quarantined{caveat}",
        "trouble  {under_replicated} with too few copies, {lost} lost, {damaged} damaged and set \
         aside{caveat}";
    not_responding: "not responding", "silent";
}
