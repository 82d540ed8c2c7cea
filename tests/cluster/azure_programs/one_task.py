"""Adds a job with one task through Azure's host name: `one_task.py JOB POOL TASK_AS_JSON`. It needs no SDK and no key."""

import json
import os
import sys
from urllib.request import Request, urlopen

job, pool, task = sys.argv[1:]
sign_in = Request(
    os.environ["IDENTITY_ENDPOINT"] + "?resource=https://batch.core.windows.net/",
    headers={"X-IDENTITY-HEADER": os.environ["IDENTITY_HEADER"]},
)
headers = {"Authorization": "Bearer " + json.load(urlopen(sign_in))["access_token"], "Content-Type": "application/json"}

for method, path, body in [
    ("POST", "jobs", {"id": job, "poolInfo": {"poolId": pool}}),
    ("POST", f"jobs/{job}/tasks", {"id": "1", **json.loads(task)}),
    ("PATCH", f"jobs/{job}", {"onAllTasksComplete": "terminatejob"}),
]:
    url = f"https://any.eastus.batch.azure.com/{path}?api-version=2024-07-01.20.0"
    urlopen(Request(url, json.dumps(body).encode(), headers, method=method))
