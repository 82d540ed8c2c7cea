"""Signs in with Azure's own library in several ways, and prints the outcome of each as JSON."""

import json
import os

import requests
from azure.core.exceptions import AzureError
from azure.identity import ClientSecretCredential, ManagedIdentityCredential

MANAGEMENT = "https://management.azure.com"


def manage(token, path=""):
    headers = {"Authorization": f"Bearer {token}"}
    return requests.get(f"{MANAGEMENT}/subscriptions{path}?api-version=2022-12-01", headers=headers, timeout=60).text


def outcome(credential, resource=MANAGEMENT, path=""):
    try:
        return manage(credential.get_token(f"{resource}/.default").token, path)
    except AzureError as error:
        return str(error)


secret = ClientSecretCredential("tenant", "client", os.environ["AZURE_CLIENT_SECRET"])
outcomes = {
    "secret": outcome(secret),
    "identity": outcome(ManagedIdentityCredential()),
    "real secret": outcome(ClientSecretCredential("tenant", "client", "real")),
    "real token": manage("real"),
    "vault by secret": outcome(secret, "https://vault.azure.net"),
    "vault by identity": outcome(ManagedIdentityCredential(), "https://vault.azure.net"),
    "other service": outcome(secret, path="/any/resourceGroups/any/providers/Microsoft.Compute/virtualMachines"),
}
print(json.dumps(outcomes))
