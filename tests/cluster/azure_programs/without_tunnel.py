"""Sends a request to the proxy without CONNECT, as older libraries for Node.js do.

`without_tunnel.py METHOD URL [TOKEN]` prints the status and the body of the answer.
"""

import os
import sys
from http.client import HTTPConnection

method, url = sys.argv[1:3]
token = sys.argv[3] if len(sys.argv) > 3 else os.environ["IDENTITY_HEADER"]

proxy = HTTPConnection(os.environ["HTTPS_PROXY"].removeprefix("http://"))
proxy.request(method, url, headers={"Authorization": f"Bearer {token}"})
answer = proxy.getresponse()
print(answer.status, answer.read().decode())
