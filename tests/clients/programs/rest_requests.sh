# Requests for test_manual_rest.py, which defines `batch` and `blob` as the manual does, and has created `letters`.

# A pool, a job and a task.
batch pools -d '{"id": "rest", "vmSize": "standard_a1_v2", "targetDedicatedNodes": 1, "virtualMachineConfiguration": {"nodeAgentSKUId": "batch.node.ubuntu 22.04", "imageReference": {"publisher": "canonical", "offer": "0001-com-ubuntu-server-jammy", "sku": "22_04-lts"}}}'
batch jobs -d '{"id": "rest", "poolInfo": {"poolId": "rest"}}'
batch jobs/rest/tasks -d '{"id": "hello", "commandLine": "/bin/echo hello"}'
until batch jobs/rest/tasks/hello | grep '"state":"completed"'; do sleep 1; done
batch jobs/rest/tasks/hello/files/stdout.txt       # prints: hello
batch jobs/rest -X DELETE
batch pools/rest -X DELETE

# A listing of blobs.
blob 'letters?restype=container&comp=list'
blob 'letters?restype=container' -X DELETE

# A task that waits for another, and reads its result.
lote pool create steps --nodes 1 --containers work
blob 'work?restype=container' -X PUT
echo hello | blob work/in.txt -H 'x-ms-blob-type: BlockBlob' -X PUT --data-binary @-
batch jobs -d '{"id": "steps", "poolInfo": {"poolId": "steps"}, "usesTaskDependencies": true}'
batch jobs/steps/tasks -d '{
  "id": "first", "commandLine": "cp in.txt out.txt",
  "resourceFiles": [{"autoStorageContainerName": "work", "blobPrefix": "in"}],
  "outputFiles": [{"filePattern": "out.txt", "uploadOptions": {"uploadCondition": "tasksuccess"}, "destination": {"container": {
    "containerUrl": "'$AZURE_STORAGE_BLOB_ENDPOINT'/work", "identityReference": {"resourceId": "pool"}}}}]}'
batch jobs/steps/tasks -d '{
  "id": "second", "commandLine": "cat out.txt", "dependsOn": {"taskIds": ["first"]},
  "resourceFiles": [{"autoStorageContainerName": "work", "blobPrefix": "out"}]}'
lote wait steps
lote logs steps second                             # prints: hello

# A whole job at once.
lote pool create whole --nodes 1
batch lote/submissions -d '{"key": "first-fit", "id": "fit", "pool": "whole", "command": ["echo", "done", "{}"],
  "tasks": {"numbers": {"ranges": [{"first": 1, "last": 3, "step": 1}], "width": 1}}}'
lote wait fit
lote logs fit 3                                    # prints: done 3
