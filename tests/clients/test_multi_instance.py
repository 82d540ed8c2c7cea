"""Tasks that run on several nodes at the same time (`task-execution.md` §13, scenarios M of §19.4).

All nodes are on this machine and have its address; what needs machines of their own, and MPI, is in
`tests/cluster/test_mpi.py`, what needs faults in the core's own tests.
"""

import pytest

from conftest import new_id
from harness.commands import run
from jobs import failure_of, ready_nodes, shell
from lote_cluster import wait_for


@pytest.fixture(scope="module")
def several(sdk):
    """A pool of three nodes that may talk to each other, with one slot each."""
    id = new_id("several")
    sdk.create_pool(sdk.pool(id, nodes=3, slots=1, enable_inter_node_communication=True))
    ready_nodes(sdk, id, 3)
    yield id
    sdk.delete_pool(id)


@pytest.fixture
def gang(sdk, make_job, several):
    """A job on that pool."""
    return make_job(several)


def on(sdk, nodes, script="true", **more):
    """Members of a task that runs on so many nodes, with this coordination."""
    return {"multi_instance_settings": sdk.multi_instance(nodes, shell(script), **more)}


def inspected(cluster, job, id) -> str:
    code, said = run("inspect", "task", job.id, id, "--data-dir", str(cluster.data_dir))
    assert code == 0, said
    return said


def subtasks(sdk, job, id):
    return sorted(sdk.subtasks(job.id, id), key=lambda subtask: subtask.id)


def test_spec_e_m1_coordination_on_all_nodes_then_the_command_on_one(sdk, gang, several):
    variables = "env | grep -E \"^(AZ_BATCH_(NODE_LIST|HOST_LIST|MASTER_NODE|IS_CURRENT|TASK_SHARED)|CCP_)\" | sort"
    id = gang.add_shell(f"cat $AZ_BATCH_TASK_SHARED_DIR/coordination-stdout.txt; {variables}", **on(sdk, 3, variables))
    task = gang.completed(id)
    printed = gang.succeeded(task).splitlines()
    assert len(printed) == 12 and printed[:6] == printed[6:], "the same for both commands on the primary"
    told = dict(line.split("=", 1) for line in printed[:6])
    (address,) = set(told["AZ_BATCH_HOST_LIST"].split(","))
    assert told["AZ_BATCH_NODE_LIST"] == ";".join([address] * 3)
    assert told["CCP_NODES"] == f"3 {address} 1 {address} 1 {address} 1"
    host, _, port = told["AZ_BATCH_MASTER_NODE"].partition(":")
    assert host == address and 6000 <= int(port) < 7000
    assert told["AZ_BATCH_IS_CURRENT_NODE_MASTER"] == "true"
    assert told["AZ_BATCH_TASK_SHARED_DIR"].endswith(f"/workitems/{gang.id}/job-1/{id}")

    others = subtasks(sdk, gang, id)
    assert [subtask.id for subtask in others] == [1, 2]
    nodes = {subtask.node_info.node_id for subtask in others} | {task.node_info.node_id}
    assert nodes == {node.id for node in sdk.list_nodes(several)}
    for subtask in others:
        info = subtask.node_info
        assert info.task_root_directory == task.node_info.task_root_directory
        seen = sdk.read_node_file(several, info.node_id, f"{info.task_root_directory}/stdout.txt").decode()
        seen = dict(line.split("=", 1) for line in seen.splitlines())
        assert seen.pop("AZ_BATCH_IS_CURRENT_NODE_MASTER") == "false"
        for name in ("AZ_BATCH_NODE_LIST", "AZ_BATCH_HOST_LIST", "AZ_BATCH_MASTER_NODE", "CCP_NODES"):
            assert seen[name] == told[name]

    def completed():
        return all(subtask.state == "completed" for subtask in subtasks(sdk, gang, id))

    wait_for("the subtasks to be completed", completed)
    for subtask in subtasks(sdk, gang, id):
        assert (subtask.exit_code, subtask.result, subtask.previous_state) == (0, "success", "running")
        assert subtask.start_time <= subtask.end_time
    recent = [entry for node in sdk.list_nodes(several) for entry in node.recent_tasks if entry.task_id == id]
    assert sorted(entry.subtask_id or 0 for entry in recent) == [0, 1, 2]


def test_the_command_waits_for_the_last_coordination(sdk, gang, gate, tmp_path):
    coordination = f"[ $AZ_BATCH_IS_CURRENT_NODE_MASTER = true ] || {{ {gate.wait}; }}; echo x >> {tmp_path}/coordinated"
    id = gang.add_shell(f"wc -l < {tmp_path}/coordinated", **on(sdk, 3, coordination))
    wait_for("the primary's coordination", lambda: (tmp_path / "coordinated").exists())
    assert gang.task(id).state == "running"
    assert {subtask.state for subtask in subtasks(sdk, gang, id)} <= {"preparing", "running"}
    gate.open()
    assert gang.succeeded(gang.completed(id)).strip() == "3"


def test_spec_e_m4_a_coordination_that_fails(sdk, gang, tmp_path):
    coordination = f"echo x >> {tmp_path}/tries; exit 7"
    id = gang.add("/bin/true", retries=1, **on(sdk, 2, coordination))
    details = failure_of(gang.completed(id), "FailureExitCode")
    assert details["SubtaskId"] in ("0", "1")
    assert gang.task(id).execution_info.retry_count == 1
    missing = gang.add("/bin/true", retries=1, multi_instance_settings=sdk.multi_instance(2, "no-such-program"))
    failure_of(gang.completed(missing), "CommandProgramNotFound")


@pytest.mark.parametrize("is_primary", ["true", "false"])
def test_the_error_of_a_coordination_is_shown(sdk, gang, cluster, is_primary):
    coordination = f"[ $AZ_BATCH_IS_CURRENT_NODE_MASTER != {is_primary} ] || {{ echo no scratch >&2; exit 9; }}"
    task = gang.run("/bin/true", **on(sdk, 2, coordination))

    reason = "the coordination command failed: no scratch"
    wait_for("the reason", lambda: reason in cluster.lote("job", "failures", gang.id))
    assert "coordination command of subtask" in inspected(cluster, gang, task.id)
    if is_primary == "true":
        assert gang.stderr(task.id) == "no scratch\n"


def test_spec_e_m5_what_coordination_leaves_lives_until_the_end(sdk, gang, gate, second_gate):
    daemon = second_gate.wait
    id = gang.add_shell(gate.wait, **on(sdk, 3, f"setsid {daemon} > /dev/null 2>&1 &"))
    wait_for("the daemons", lambda: len(second_gate.waiting()) == 3)
    gang.in_state(id, "running")
    # It runs from its coordination on, but has no stdout.txt before its own command starts.
    wait_for("the task's command", lambda: not sdk.is_gone(lambda: gang.read(id)))
    assert gang.read(id) == b""
    assert len(second_gate.waiting()) == 3
    gate.open()
    gang.succeeded(gang.completed(id))
    wait_for("the end of the daemons", lambda: len(second_gate.waiting()) == 0)


def test_spec_e_m7_the_primarys_exit_code_ends_them_all(sdk, gang, second_gate):
    daemon = second_gate.wait
    id = gang.add_shell("exit 5", **on(sdk, 3, f"{daemon} &"))
    task = gang.completed(id)
    failure_of(task, "FailureExitCode")
    assert task.execution_info.exit_code == 5
    wait_for("the end of what hung", lambda: len(second_gate.waiting()) == 0)


def test_spec_e_m8_terminate(sdk, gang, gate, second_gate):
    daemon = second_gate.wait
    id = gang.add(gate.wait, **on(sdk, 3, f"{daemon} &"))
    wait_for("the task's command", lambda: len(second_gate.waiting()) == 3 and gang.task(id).state == "running")
    sdk.terminate_task(gang.id, id)
    task = gang.task(id)
    assert task.state == "completed"
    failure_of(task, "TaskEnded")
    wait_for("the end of the subtasks", lambda: len(second_gate.waiting()) == 0)
    wait_for("the subtasks to be completed", lambda: {subtask.state for subtask in subtasks(sdk, gang, id)} == {"completed"})
    # The nodes are free for the next one.
    gang.succeeded(gang.run("/bin/true", **on(sdk, 3)))


def test_spec_e_m9_common_files_everywhere_and_the_others_on_the_primary(sdk, gang, blobs, container, several):
    container.put("common", b"for all")
    container.put("own", b"for one")
    common = sdk.resource_file(http_url=container.blob_url("common"), file_path="data/common.txt")
    own = sdk.resource_file(http_url=container.blob_url("own"), file_path="own.txt")
    # The primary's are there before its coordination.
    look = "cat $AZ_BATCH_TASK_SHARED_DIR/data/common.txt; echo; ls"
    id = gang.add_shell(
        "cat $AZ_BATCH_TASK_SHARED_DIR/coordination-stdout.txt own.txt",
        resource_files=[own],
        **on(sdk, 3, look, common_files=[common]),
    )
    assert gang.succeeded(gang.completed(id)) == "for all\nown.txt\nfor one"
    for subtask in subtasks(sdk, gang, id):
        info = subtask.node_info
        seen = sdk.read_node_file(several, info.node_id, f"{info.task_root_directory}/stdout.txt")
        assert seen == b"for all\n"
    settings = gang.task(id).multi_instance_settings
    assert settings.number_of_instances == 3
    assert settings.common_resource_files[0].file_path == "data/common.txt"


def test_spec_e_m2_a_pool_that_is_not_for_it(sdk, job, cluster):
    id = job.add("/bin/true", **on(sdk, 2))
    assert sdk.subtasks(job.id, id) == []
    assert job.task(id).state == "active"
    assert "its pool has enableInterNodeCommunication = false" in inspected(cluster, job, id)


def test_what_is_refused(sdk, gang, several, cluster):
    with sdk.refused(400, "InvalidPropertyValue"):
        gang.add("/bin/true", multi_instance_settings=sdk.multi_instance(0))
    with sdk.refused(400, "InvalidPropertyValue"):
        gang.add("/bin/true", slots=2, multi_instance_settings=sdk.multi_instance(2))
    id = gang.add("/bin/true", **on(sdk, 4))
    assert "needs 4 nodes at the same time, its pool has 3" in inspected(cluster, gang, id)
